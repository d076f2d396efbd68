package main

import (
	"context"
	"strconv"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
)

// An agent is one client of a crowd.
type agent struct {
	crowd  *crowd
	client *clientv3.Client
	key    string
	wake   chan struct{}

	called  atomic.Int64   // the last epoch in which it began a call that succeeded
	settled atomic.Int64   // the last epoch in which its lease was renewed or lost
	watched []atomic.Int64 // the last epoch that it has seen, for each prefix
	term    atomic.Int64   // the Raft term of its last renewal
}

func newAgent(c *crowd, key string) *agent {
	watched := make([]atomic.Int64, len(c.prefixes))
	return &agent{crowd: c, key: key, wake: make(chan struct{}, 1), watched: watched}
}

func (a *agent) start(ctx context.Context, isWaiter bool) {
	// Even without waiting for a connection, a starved process can miss the dial timeout.
	create := func(context.Context) (err error) {
		a.client, err = a.crowd.balancer.client(grpc.WithContextDialer(a.crowd.openAfterObserver))
		return err
	}
	if !retry(ctx, create) {
		return
	}
	if isWaiter {
		go a.holdLease(ctx, a.takeTurns)
		return
	}
	go a.holdLease(ctx, a.putKey)
	go a.callInEachEpoch(ctx)
	if a.crowd.writeEvery > 0 {
		go a.keepWriting(ctx)
	}
	for n, prefix := range a.crowd.prefixes {
		go a.listAndWatch(ctx, prefix, &a.watched[n])
	}
}

func (a *agent) isServed(epoch int64) bool {
	for n := range a.watched {
		if a.watched[n].Load() != epoch {
			return false
		}
	}
	return a.called.Load() == epoch
}

func (a *agent) callInEachEpoch(ctx context.Context) {
	get := func(ctx context.Context) error {
		epoch := a.crowd.epoch.Load()
		_, err := a.client.Get(ctx, a.key)
		if err == nil {
			a.called.Store(epoch)
		}
		return err
	}
	for retry(ctx, get) {
		var due <-chan time.Time
		if a.crowd.readEvery > 0 {
			due = time.After(a.crowd.readEvery)
		}
		select {
		case <-a.wake:
		case <-due:
		}
	}
}

func (a *agent) keepWriting(ctx context.Context) {
	put := func(ctx context.Context, conn *grpc.ClientConn) error {
		request := &pb.PutRequest{Key: []byte(a.key + "/status"), Value: []byte("ready")}
		_, err := pb.NewKVClient(conn).Put(ctx, request, grpc.WaitForReady(true))
		return err
	}
	for range time.Tick(a.crowd.writeEvery) {
		a.crowd.calls.call(ctx, a.crowd.balancer, a.client, callTimeout, put)
	}
}

// holdLease keeps a lease alive while use runs, and replaces it when clientv3 gives it up.
func (a *agent) holdLease(ctx context.Context, use func(context.Context, clientv3.LeaseID)) {
	var granted *clientv3.LeaseGrantResponse
	grant := func(ctx context.Context) (err error) {
		granted, err = a.client.Grant(ctx, a.crowd.ttl)
		return err
	}
	for retry(ctx, grant) {
		held, release := context.WithCancel(ctx)
		// After an error the channel is closed, so the lease counts as lost.
		renewals, _ := a.client.KeepAlive(held, granted.ID)
		go use(held, granted.ID)
		for renewal := range renewals {
			a.term.Store(int64(renewal.GetRaftTerm()))
			a.settled.Store(a.crowd.epoch.Load())
		}
		release()
		a.crowd.lost.Add(1)
		a.settled.Store(a.crowd.epoch.Load())
		backOff()
	}
}

func (a *agent) putKey(ctx context.Context, lease clientv3.LeaseID) {
	retry(ctx, func(ctx context.Context) error {
		_, err := a.client.Put(ctx, a.key, "alive", clientv3.WithLease(lease))
		return err
	})
}

func (a *agent) takeTurns(ctx context.Context, lease clientv3.LeaseID) {
	// The session shares the renewals of holdLease, which also counts its loss.
	session, err := concurrency.NewSession(a.client, concurrency.WithLease(lease))
	if err != nil {
		return
	}
	defer session.Close()
	mutex := concurrency.NewMutex(session, lockPrefix)
	for ctx.Err() == nil {
		if err := mutex.Lock(ctx); err != nil {
			backOff()
		} else if retry(ctx, mutex.Unlock) {
			a.crowd.turns.Add(1)
		}
	}
}

func (a *agent) listAndWatch(ctx context.Context, prefix string, watched *atomic.Int64) {
	note := func(kv *mvccpb.KeyValue) {
		if epoch, err := strconv.ParseInt(string(kv.Value), 10, 64); err == nil {
			watched.Store(epoch)
		}
	}
	var first *mvccpb.KeyValue
	var revision int64
	list := func(ctx context.Context) error {
		got, err := a.client.Get(ctx, prefix, clientv3.WithPrefix())
		if err == nil {
			first, revision = got.Kvs[0], got.Header.Revision
		}
		return err
	}
	for retry(ctx, list) {
		watching, stop := context.WithCancel(clientv3.WithRequireLeader(ctx))
		changes := a.client.Watch(watching, prefix,
			clientv3.WithPrefix(), clientv3.WithRev(revision+1), clientv3.WithCreatedNotify())
		for change := range changes {
			// A write that was in the list counts only once the watch exists.
			if change.Created && change.Err() == nil {
				note(first)
			}
			for _, event := range change.Events {
				note(event.Kv)
			}
		}
		stop()
		watched.Store(0)
		backOff()
	}
}
