package main

import (
	"bufio"
	"bytes"
	"context"
	"flag"
	"fmt"
	"math/rand"
	"net"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	relayReadBytes = 256 << 10
	relayChunks    = 4096
)

// A chunk is the result of one read, and when it arrives at the other end.
type chunk struct {
	data []byte
	due  time.Time
}

// A link delays each chunk by half the round trip, give or take that share of it.
type link struct {
	roundTrip time.Duration
	jitter    float64
}

func (l *link) delay() time.Duration {
	return time.Duration(float64(l.roundTrip) / 2 * (1 + l.jitter*(2*rand.Float64()-1)))
}

// readChanges takes lines with a round trip in nanoseconds and a jitter from the standard input.
func readChanges(current *atomic.Pointer[link]) {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var next link
		if _, err := fmt.Sscan(lines.Text(), &next.roundTrip, &next.jitter); err != nil {
			panic(err)
		}
		current.Store(&next)
	}
}

// runRelay forwards TCP connections with a delay in each direction, until it is interrupted.
// It needs neither root nor the kernel's netem.
func runRelay(ctx context.Context, args []string) (*report, error) {
	flags := flag.NewFlagSet("relay", flag.ExitOnError)
	endpoint := flags.String("endpoint", "", "host:port of the server")
	address := flags.String("listen", "", "host:port to listen on")
	roundTrip := flags.Duration("round-trip", 0, "twice the delay")
	flags.Parse(args)
	var current atomic.Pointer[link]
	current.Store(&link{roundTrip: *roundTrip})
	go readChanges(&current)
	listener, err := net.Listen("tcp", *address)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { listener.Close() })
	for {
		near, err := listener.Accept()
		if ctx.Err() != nil {
			return &report{}, nil
		} else if err != nil {
			return nil, err
		}
		far, err := net.Dial("tcp", *endpoint)
		if err != nil {
			near.Close()
			continue
		}
		go forward(near, far, &current)
		go forward(far, near, &current)
	}
}

// forward copies one direction of a connection. Its end closes the other direction too.
func forward(from, to net.Conn, current *atomic.Pointer[link]) {
	chunks := make(chan chunk, relayChunks)
	go func() {
		defer close(chunks)
		buffer := make([]byte, relayReadBytes)
		for {
			count, err := from.Read(buffer)
			if err != nil {
				return
			}
			chunks <- chunk{bytes.Clone(buffer[:count]), time.Now().Add(current.Load().delay())}
		}
	}()
	timer := newTimer()
	defer timer.file.Close()
	for next := range chunks {
		timer.sleepUntil(next.due)
		if _, err := to.Write(next.data); err != nil {
			from.Close()
		}
	}
	to.Close()
}

// A timer is a timerfd(2), for which a goroutine waits as it does for a socket.
//
// time.Sleep would be up to a millisecond late, because an idle Go program waits in epoll_wait.
// nanosleep(2) would hold one of the scheduler's few processors, and so delay other connections.
type timer struct {
	fd   int
	file *os.File
}

func newTimer() timer {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK)
	if err != nil {
		panic(err)
	}
	return timer{fd, os.NewFile(uintptr(fd), "timerfd")}
}

func (t timer) sleepUntil(due time.Time) {
	left := time.Until(due)
	if left <= 0 {
		return // a timer that is set to 0 never fires
	}
	setting := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(left))}
	if err := unix.TimerfdSettime(t.fd, 0, &setting, nil); err != nil {
		panic(err)
	}
	var expirations [8]byte
	if _, err := t.file.Read(expirations[:]); err != nil {
		panic(err)
	}
}
