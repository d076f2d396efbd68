package main

import (
	"context"
	"fmt"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"
)

const (
	storedPrefix, storedEnd = "stored/", "stored0"
	storedKeys, keysPerTxn  = 50_000, 100
	// Compactions need something to delete.
	rewrittenKeys = 5_000
)

// A background is long work that a healthy member does for clients outside the crowd.
type background struct {
	connections, callsEach int
	call                   func(context.Context, *grpc.ClientConn) error
}

var backgrounds = map[string]background{
	"none":        {},
	"lists":       {2, 3, listStored},
	"replays":     {2, 2, replayStored},
	"maintenance": {1, 1, compactAndDefragment},
	"backup":      {1, 1, readSnapshot},
}

// connect stores the keys, and returns a function that starts the calls. They follow each other
// without a pause.
func (b background) connect(ctx context.Context, calls *caller, member string) (func(), error) {
	at, err := newBalancer(member)
	if err != nil {
		return nil, err
	}
	clients := make([]*clientv3.Client, b.connections)
	for n := range clients {
		if clients[n], err = at.client(); err != nil {
			return nil, err
		}
	}
	if len(clients) > 0 {
		err = store(ctx, clients[0].ActiveConnection(), storedKeys)
	}
	return func() {
		for n := range b.connections * b.callsEach {
			go func() {
				for ctx.Err() == nil {
					if calls.call(ctx, at, clients[n%len(clients)], requestTimeout, b.call) {
						calls.background.Add(1)
					} else {
						backOff()
					}
				}
			}()
		}
	}, err
}

func store(ctx context.Context, conn *grpc.ClientConn, count int) error {
	value := []byte(randomValue(50))
	for first := 0; first < count; first += keysPerTxn {
		txn := &pb.TxnRequest{}
		for n := range keysPerTxn {
			put := &pb.PutRequest{Key: []byte(keyOf(storedPrefix, first+n, 16)), Value: value}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		if _, err := pb.NewKVClient(conn).Txn(ctx, txn, grpc.WaitForReady(true)); err != nil {
			return err
		}
	}
	return nil
}

// listStored leaves the response unparsed, because the load generator shares the members' cores.
func listStored(ctx context.Context, conn *grpc.ClientConn) error {
	request := &pb.RangeRequest{Key: []byte(storedPrefix), RangeEnd: []byte(storedEnd), Serializable: true}
	return conn.Invoke(ctx, "/etcdserverpb.KV/Range", request, &emptypb.Empty{}, unlimited)
}

func replayStored(ctx context.Context, conn *grpc.ClientConn) error {
	stream, err := pb.NewWatchClient(conn).Watch(ctx, unlimited)
	if err != nil {
		return err
	}
	create := &pb.WatchCreateRequest{Key: []byte(storedPrefix), RangeEnd: []byte(storedEnd), StartRevision: 1}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
		return err
	}
	for events := 0; events < storedKeys; {
		response, err := stream.Recv()
		if err != nil {
			return err
		} else if response.Canceled {
			return fmt.Errorf("the watch was cancelled: %s", response.CancelReason)
		}
		events += len(response.Events)
	}
	return nil
}

func compactAndDefragment(ctx context.Context, conn *grpc.ClientConn) error {
	if err := store(ctx, conn, rewrittenKeys); err != nil {
		return err
	}
	kv := pb.NewKVClient(conn)
	got, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte(storedPrefix), Serializable: true})
	if err != nil {
		return err
	}
	if _, err := kv.Compact(ctx, &pb.CompactionRequest{Revision: got.Header.Revision, Physical: true}); err != nil {
		return err
	}
	_, err = pb.NewMaintenanceClient(conn).Defragment(ctx, &pb.DefragmentRequest{})
	return err
}

func readSnapshot(ctx context.Context, conn *grpc.ClientConn) error {
	stream, err := pb.NewMaintenanceClient(conn).Snapshot(ctx, &pb.SnapshotRequest{})
	for err == nil {
		_, err = stream.Recv()
	}
	if err == io.EOF {
		return nil
	}
	return err
}
