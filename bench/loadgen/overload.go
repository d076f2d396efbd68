package main

import (
	"context"
	"math/rand"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
)

const (
	// One put in this many goes to the marker key, whose revision shows that puts are being applied.
	markerOneIn = 10
	markerQuiet = 5 * time.Second
)

// runOverload offers puts or gets in an open loop. Failures are expected, so they are no errors.
func runOverload(ctx context.Context, args []string) (*report, error) {
	flags, c := newFlags("overload", 0, 60)
	rate := flags.Float64("rate", 1000, "calls per second")
	keySpace := flags.Int("key-space", 100_000, "number of different keys")
	gets := flags.Bool("gets", false, "send gets instead of puts")
	first := flags.Float64("first", 15, "also report this many seconds at the start")
	last := flags.Float64("last", 20, "also report this many seconds at the end")
	timeout := flags.Duration("timeout", time.Minute, "of the wait until no put is applied any more")
	flags.Parse(args)
	// Every waiting call has a stack for the collector to scan.
	debug.SetGCPercent(400)
	clients, closeAll, err := connect(c.endpoint, c.conns+1)
	if err != nil {
		return nil, err
	}
	defer closeAll()
	observer, marker := clients[c.conns], c.prefix+"marker"
	var offered, served, servedFirst, servedLast atomic.Int64
	var calls sync.WaitGroup
	value, began := []byte(randomValue(256)), time.Now()
	call := func(kv pb.KVClient) {
		defer calls.Done()
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		var member peer.Peer
		var err error
		key := []byte(keyOf(c.prefix, rand.Intn(*keySpace), 16))
		if *gets {
			_, err = kv.Range(ctx, &pb.RangeRequest{Key: key}, grpc.Peer(&member))
		} else {
			if rand.Intn(markerOneIn) == 0 {
				key = []byte(marker)
			}
			_, err = kv.Put(ctx, &pb.PutRequest{Key: key, Value: value}, grpc.Peer(&member))
		}
		// A call without a peer never got a stream, so it was no load.
		if member.Addr != nil {
			offered.Add(1)
		}
		// Working off the backlog afterwards is not service under overload.
		at := time.Since(began).Seconds()
		if err != nil || at >= c.seconds {
			return
		}
		served.Add(1)
		if at < *first {
			servedFirst.Add(1)
		}
		if at >= c.seconds-*last {
			servedLast.Add(1)
		}
	}
	for n := 1; time.Since(began) < c.limit() && ctx.Err() == nil; n++ {
		calls.Add(1)
		go call(pb.NewKVClient(clients[n%c.conns].ActiveConnection()))
		time.Sleep(time.Duration(float64(n) / *rate * float64(time.Second)) - time.Since(began))
	}
	extra, lastDeadline := map[string]float64{}, time.Now().Add(callTimeout)
	if !*gets {
		if late, ok := lastChange(ctx, observer, marker, lastDeadline, *timeout); ok {
			extra["applied_late_seconds"] = late.Seconds()
		}
	}
	calls.Wait()
	extra["offered_per_second"] = float64(offered.Load()) / c.seconds
	extra["first_per_second"] = float64(servedFirst.Load()) / min(*first, c.seconds)
	extra["last_per_second"] = float64(servedLast.Load()) / min(*last, c.seconds)
	return &report{
		Conns: c.conns, Requests: int(served.Load()), Seconds: c.seconds,
		PerSecond: float64(served.Load()) / c.seconds, Extra: extra,
	}, nil
}

// lastChange returns how long after since a read first showed the key's final revision. It returns
// false if the key has not come to rest within the timeout.
func lastChange(
	ctx context.Context, client *clientv3.Client, key string, since time.Time, timeout time.Duration,
) (time.Duration, bool) {
	ctx, cancel := context.WithDeadline(ctx, since.Add(timeout+markerQuiet))
	defer cancel()
	var revision int64
	var late time.Duration
	for ; ctx.Err() == nil; time.Sleep(observerTick) {
		asked := time.Since(since)
		got, err := client.Get(ctx, key, clientv3.WithSerializable())
		if err != nil {
			continue
		}
		if len(got.Kvs) > 0 && got.Kvs[0].ModRevision != revision {
			revision, late = got.Kvs[0].ModRevision, max(0, time.Since(since))
		} else if asked-late >= markerQuiet {
			return late, true
		}
	}
	return 0, false
}
