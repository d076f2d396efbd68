package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The warm-up lets a follower open its connections to the leader.
const (
	warmupRenewalsPerStream = 5
	warmupTimeMax           = 10 * time.Second
)

// runRenewals spreads --total leases over --conns connections with one keep-alive stream each.
// Every lease has one renewal under way.
func runRenewals(ctx context.Context, args []string) (*report, error) {
	flags, c := newFlags("renewals", 500, 3)
	ttl := flags.Int64("ttl", 3600, "seconds to live of each lease")
	flags.Parse(args)
	clients, closeAll, err := connect(c.endpoint, c.conns)
	if err != nil {
		return nil, err
	}
	defer closeAll()
	leases := make([]int64, c.total)
	grants := common{clients: min(c.total, 500), total: c.total, seconds: requestTimeout.Seconds()}
	granted := grants.drive(ctx, clients, func(ctx context.Context, cli *clientv3.Client, _, i int) error {
		lease, err := cli.Grant(ctx, *ttl)
		if err == nil {
			leases[i] = int64(lease.ID)
		}
		return err
	})
	if granted.Errors > 0 {
		return granted, nil
	}
	firstTerm, err := raftTerm(ctx, clients[0])
	if err != nil {
		return nil, err
	}
	renewing, cancel := context.WithCancel(ctx)
	defer cancel()
	var renewed, failed atomic.Int64
	for n, client := range clients {
		own := leases[n*c.total/c.conns : (n+1)*c.total/c.conns]
		go func() {
			for renewOnStream(renewing, client, own, &renewed) != nil && renewing.Err() == nil {
				failed.Add(1)
				backOff()
			}
		}()
	}
	warm, giveUp := int64(warmupRenewalsPerStream*c.conns), time.Now().Add(warmupTimeMax)
	for renewed.Load() < warm && time.Now().Before(giveUp) {
		time.Sleep(time.Second)
	}
	before, began := renewed.Load(), time.Now()
	time.Sleep(c.limit())
	count, seconds := renewed.Load()-before, time.Since(began).Seconds()
	cancel()
	term, err := raftTerm(ctx, clients[0])
	return &report{
		Conns: c.conns, Requests: int(count), Seconds: seconds, PerSecond: float64(count) / seconds,
		Extra: map[string]float64{"failed_streams": float64(failed.Load()), "elections": float64(term - firstTerm)},
	}, err
}

func renewOnStream(ctx context.Context, client *clientv3.Client, leases []int64, renewed *atomic.Int64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}
	due := make(chan int64, len(leases))
	defer close(due)
	for _, id := range leases {
		due <- id
	}
	// Flow control may block a Send until responses are read. Recv reports its errors.
	go func() {
		for id := range due {
			stream.Send(&pb.LeaseKeepAliveRequest{ID: id})
		}
	}()
	for {
		response, err := stream.Recv()
		if err != nil {
			return err
		}
		if response.TTL <= 0 {
			return fmt.Errorf("lease %x has expired", response.ID)
		}
		renewed.Add(1)
		due <- response.ID
	}
}
