package main

import (
	"bytes"
	"context"
	"flag"
	"net"
	"syscall"
	"time"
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

// runRelay forwards TCP connections with a delay in each direction, until it is interrupted.
// It needs neither root nor the kernel's netem.
func runRelay(ctx context.Context, args []string) (*report, error) {
	flags := flag.NewFlagSet("relay", flag.ExitOnError)
	endpoint := flags.String("endpoint", "", "host:port of the server")
	address := flags.String("listen", "", "host:port to listen on")
	roundTrip := flags.Duration("round-trip", 0, "twice the delay")
	flags.Parse(args)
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
		go forward(near, far, *roundTrip/2)
		go forward(far, near, *roundTrip/2)
	}
}

// forward copies one direction of a connection. Its end closes the other direction too.
func forward(from, to net.Conn, delay time.Duration) {
	chunks := make(chan chunk, relayChunks)
	go func() {
		defer close(chunks)
		buffer := make([]byte, relayReadBytes)
		for {
			count, err := from.Read(buffer)
			if err != nil {
				return
			}
			chunks <- chunk{bytes.Clone(buffer[:count]), time.Now().Add(delay)}
		}
	}()
	for next := range chunks {
		// time.Sleep would be up to a millisecond late: an idle Go program waits in epoll_wait.
		for left := time.Until(next.due); left > 0; left = time.Until(next.due) {
			pause := syscall.NsecToTimespec(int64(left))
			syscall.Nanosleep(&pause, nil)
		}
		if _, err := to.Write(next.data); err != nil {
			from.Close()
		}
	}
	to.Close()
}
