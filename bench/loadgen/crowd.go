package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"runtime/debug"
	"strconv"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
)

const (
	startingMax  = 32
	listedKeys   = 50
	lockPrefix   = "lock"
	observerTick = 200 * time.Millisecond
)

// A crowd is many clients that retry. Each event, such as a restart, begins an epoch, in which
// every client has to show anew that it is served, and what has become of its lease.
type crowd struct {
	balancer  *balancer
	observer  *clientv3.Client
	agents    []*agent
	prefixes  []string
	ttl       int64
	firstTerm int64
	calls     caller

	readEvery, writeEvery time.Duration

	epoch, lost, turns, queued atomic.Int64
}

// runCrowd responds to each line of its input with a line of counters, until the input ends.
// The line "epoch" also begins an epoch, "background" starts the background, "count" begins to count
// the calls, and after "connect" each call has a connection of its own.
func runCrowd(ctx context.Context, args []string) (*report, error) {
	flags, c := newFlags("crowd", 0, 0)
	ttl := flags.Int64("ttl", 60, "seconds to live of each client's lease")
	watches := flags.Int("watches", 0, "prefixes that each client lists and watches")
	lock := flags.Bool("lock", false, "the clients take turns on one lock")
	ramp := flags.Duration("ramp", 0, "the clients start evenly within this time")
	readEvery := flags.Duration("read-every", 0, "each client reads a key this often; 0: once in each epoch")
	writeEvery := flags.Duration("write-every", 0, "each client puts a key this often, without a retry")
	backgroundName := flags.String("background", "none", "long work for other clients: lists, replays, maintenance or backup")
	busyMember := flags.String("busy-member", "", "host:port that gets the background, and the clients of a dead --endpoint")
	flags.Parse(args)
	// Scanning the stacks of all clients takes CPU time from the members.
	debug.SetGCPercent(400)
	balancer, err := newBalancer(c.endpoint)
	if err != nil {
		return nil, err
	}
	balancer.fallback = *busyMember
	// All watches wait for the observer's write, so its backoff must not be what is measured.
	observer, err := balancer.client(grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: observerTick, Multiplier: 1, MaxDelay: observerTick},
		MinConnectTimeout: requestTimeout,
	}))
	if err != nil {
		return nil, err
	}
	all := &crowd{balancer: balancer, observer: observer, ttl: *ttl, readEvery: *readEvery, writeEvery: *writeEvery}
	if all.firstTerm, err = raftTerm(ctx, observer); err != nil {
		return nil, err
	}
	chosen, ok := backgrounds[*backgroundName]
	if !ok {
		return nil, fmt.Errorf("unknown --background %q", *backgroundName)
	}
	startBackground, err := chosen.connect(ctx, &all.calls, *busyMember)
	if err != nil {
		return nil, err
	}
	all.epoch.Store(1)
	for n := range *watches {
		if err := all.addPrefix(ctx, fmt.Sprintf("%s%d/", c.prefix, n)); err != nil {
			return nil, err
		}
	}
	for n := range c.clients {
		all.agents = append(all.agents, newAgent(all, keyOf("agents/", n, 16)))
	}
	interval := *ramp / time.Duration(c.clients)
	if *lock {
		for n, one := range all.agents {
			time.AfterFunc(interval*time.Duration(n), func() { one.start(ctx, true) })
		}
		go all.countWaiters(ctx)
	} else {
		go all.rampUp(ctx, interval)
	}
	lines, output := bufio.NewScanner(os.Stdin), json.NewEncoder(os.Stdout)
	for lines.Scan() {
		switch lines.Text() {
		case "epoch":
			all.beginEpoch(ctx)
		case "background":
			startBackground()
		case "count":
			all.calls.isCounting.Store(true)
		case "connect":
			all.calls.connectsForEach.Store(true)
		}
		if err := output.Encode(all.counters()); err != nil {
			return nil, err
		}
	}
	return &report{Clients: c.clients, Conns: c.clients}, lines.Err()
}

// openAfterObserver lets the observer reconnect first. No agent counts as served before the
// observer's write, so its place in the crowd would otherwise decide the result.
func (c *crowd) openAfterObserver(ctx context.Context, address string) (net.Conn, error) {
	observer := c.observer.ActiveConnection()
	for state := observer.GetState(); state != connectivity.Ready; state = observer.GetState() {
		if state == connectivity.Idle {
			observer.Connect()
		}
		if !observer.WaitForStateChange(ctx, state) {
			return nil, ctx.Err()
		}
	}
	return c.balancer.open(ctx, address)
}

// rampUp slows down when the cluster does, so that the start is not an overload of its own.
func (c *crowd) rampUp(ctx context.Context, interval time.Duration) {
	due := time.Now()
	for n, one := range c.agents {
		for n >= startingMax && c.agents[n-startingMax].settled.Load() == 0 {
			time.Sleep(time.Millisecond)
			due = time.Now()
		}
		go one.start(ctx, false)
		due = due.Add(interval)
		time.Sleep(time.Until(due))
	}
}

func raftTerm(ctx context.Context, client *clientv3.Client) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	got, err := client.Get(ctx, "term", clientv3.WithSerializable())
	if err != nil {
		return 0, err
	}
	return int64(got.Header.RaftTerm), nil
}

// epochKey sorts first in its prefix. Its value is the epoch.
func epochKey(prefix string) string { return keyOf(prefix, 0, 16) }

func (c *crowd) addPrefix(ctx context.Context, prefix string) error {
	c.prefixes = append(c.prefixes, prefix)
	puts := []clientv3.Op{clientv3.OpPut(epochKey(prefix), "1")}
	for n := 1; n < listedKeys; n++ {
		puts = append(puts, clientv3.OpPut(keyOf(prefix, n, 16), randomValue(256)))
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := c.observer.Txn(ctx).Then(puts...).Commit()
	return err
}

func (c *crowd) beginEpoch(ctx context.Context) {
	epoch := c.epoch.Add(1)
	for _, prefix := range c.prefixes {
		go c.publish(ctx, epochKey(prefix), epoch)
	}
	for _, one := range c.agents {
		select {
		case one.wake <- struct{}{}:
		default:
		}
	}
}

// publish writes the epoch. Attempts overlap, because one that went to a dead leader fails only at
// its deadline. The comparison keeps them from multiplying the watch events.
func (c *crowd) publish(ctx context.Context, key string, epoch int64) {
	ctx, published := context.WithCancel(ctx)
	defer published()
	value := strconv.FormatInt(epoch, 10)
	for ; ctx.Err() == nil; time.Sleep(observerTick) {
		go func() {
			attempt, cancel := context.WithTimeout(ctx, callTimeout)
			defer cancel()
			txn := c.observer.Txn(attempt).If(clientv3.Compare(clientv3.Value(key), "!=", value))
			if _, err := txn.Then(clientv3.OpPut(key, value)).Commit(); err == nil {
				published()
			}
		}()
	}
}

// countWaiters asks the cluster during the first epoch: a Mutex does not tell when it has queued.
func (c *crowd) countWaiters(ctx context.Context) {
	for ; c.epoch.Load() == 1; time.Sleep(observerTick) {
		retry(ctx, func(ctx context.Context) error {
			got, err := c.observer.Get(ctx, lockPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
			if err == nil {
				c.queued.Store(got.Count)
			}
			return err
		})
	}
}

func (c *crowd) counters() map[string]int64 {
	var served, settled int64
	epoch, term := c.epoch.Load(), c.firstTerm
	for _, one := range c.agents {
		if one.isServed(epoch) {
			served++
		}
		if one.settled.Load() == epoch {
			settled++
		}
		term = max(term, one.term.Load())
	}
	return map[string]int64{
		"served": served, "settled": settled, "term": term, "lost": c.lost.Load(),
		"turns": c.turns.Load(), "queued": c.queued.Load(), "connections": c.balancer.opened.Load(),
		"succeeded": c.calls.succeeded.Load(), "failed": c.calls.failed.Load(),
		"background": c.calls.background.Load(),
	}
}
