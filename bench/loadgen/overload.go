package main

import (
	"context"
	"math/rand"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
)

// runOverload offers the puts of runPut in an open loop. Failures are expected, so they are no errors.
func runOverload(ctx context.Context, args []string) (*report, error) {
	flags, c := newFlags("overload", 0, 15)
	rate := flags.Float64("rate", 1000, "puts per second")
	keySpace := flags.Int("key-space", 100_000, "number of different keys")
	flags.Parse(args)
	// Every waiting call has a stack for the collector to scan.
	debug.SetGCPercent(400)
	clients, closeAll, err := connect(c.endpoint, c.conns)
	if err != nil {
		return nil, err
	}
	defer closeAll()
	var offered, served atomic.Int64
	var calls sync.WaitGroup
	value, began := []byte(randomValue(256)), time.Now()
	put := func(conn *grpc.ClientConn) {
		defer calls.Done()
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		var member peer.Peer
		key := []byte(keyOf(c.prefix, rand.Intn(*keySpace), 16))
		_, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: key, Value: value}, grpc.Peer(&member))
		// A call without a peer never got a stream, so it was no load.
		if member.Addr != nil {
			offered.Add(1)
		}
		// Working off the backlog afterwards is not service under overload.
		if err == nil && time.Since(began) < c.limit() {
			served.Add(1)
		}
	}
	for n := 1; time.Since(began) < c.limit() && ctx.Err() == nil; n++ {
		calls.Add(1)
		go put(clients[n%len(clients)].ActiveConnection())
		time.Sleep(time.Duration(float64(n) / *rate * float64(time.Second)) - time.Since(began))
	}
	calls.Wait()
	return &report{
		Conns: c.conns, Requests: int(served.Load()), Seconds: c.seconds,
		PerSecond: float64(served.Load()) / c.seconds,
		Extra:     map[string]float64{"offered_per_second": float64(offered.Load()) / c.seconds},
	}, nil
}
