package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

const (
	podsPrefix      = "/registry/pods/"
	podBytes        = 4000
	renewalInterval = 20 * time.Millisecond
)

// runRelist runs one phase of a large cluster's load, while another connection renews a leader
// election record. Each client has a connection. --total is the number of Pods.
func runRelist(ctx context.Context, args []string) (*report, error) {
	flags, c := newFlags("relist", 150_000, 900)
	phase := flags.String("phase", "create", "create, list, stream or watch")
	limit := flags.Int64("limit", 0, "keys of a page of list; 0: unpaged")
	flags.Parse(args)
	clients, closeAll, err := connect(c.endpoint, c.clients+1)
	if err != nil {
		return nil, err
	}
	defer closeAll()
	pods, value := c.total, randomValue(podBytes)
	read, isRead := map[string]func(context.Context, *clientv3.Client) (int, error){
		"list":   func(ctx context.Context, cli *clientv3.Client) (int, error) { return listPods(ctx, cli, *limit) },
		"stream": streamPods,
		"watch":  func(ctx context.Context, cli *clientv3.Client) (int, error) { return watchPods(ctx, cli, pods) },
	}[*phase]
	do := func(ctx context.Context, cli *clientv3.Client, _, i int) error { return createPod(ctx, cli, i, value) }
	if isRead {
		c.total = c.clients
		do = func(_ context.Context, cli *clientv3.Client, _, _ int) error {
			// Not under the timeout of a single request.
			count, err := read(ctx, cli)
			if err == nil && count != pods {
				err = fmt.Errorf("read %d of %d Pods", count, pods)
			}
			return err
		}
	} else if *phase != "create" {
		return nil, fmt.Errorf("unknown --phase %q", *phase)
	}
	stop, renewals := make(chan struct{}), make(chan worker)
	go func() { renewals <- renew(ctx, clients[0], stop) }()
	result := c.drive(ctx, clients[1:], do)
	close(stop)
	renewed := <-renewals
	if renewed.first != nil {
		return nil, fmt.Errorf("renewal: %w", renewed.first)
	}
	latency := quantilesOf(renewed.samples)
	result.Extra = map[string]float64{"renewal_p50_ms": latency.P50, "renewal_max_ms": latency.Max}
	return result, nil
}

func renew(ctx context.Context, cli *clientv3.Client, stop <-chan struct{}) (renewer worker) {
	for {
		start := time.Now()
		_, err := cli.Put(ctx, "/registry/leases/kube-system/kube-scheduler", start.String())
		renewer.observe(start, err)
		select {
		case <-stop:
			return renewer
		case <-time.After(renewalInterval):
		}
	}
}

// createPod scatters the Pods over 500 namespaces, so that key order is not revision order.
func createPod(ctx context.Context, cli *clientv3.Client, i int, value string) error {
	key := fmt.Sprintf("%sns-%d/pod-%07d", podsPrefix, i%500, i*7919%9_999_991)
	isNew := clientv3.Compare(clientv3.ModRevision(key), "=", 0)
	response, err := cli.Txn(ctx).If(isNew).Then(clientv3.OpPut(key, value)).Commit()
	if err == nil && !response.Succeeded {
		err = fmt.Errorf("%s exists", key)
	}
	return err
}

func listPods(ctx context.Context, cli *clientv3.Client, limit int64) (int, error) {
	l := &lister{prefix: podsPrefix, end: clientv3.GetPrefixRangeEnd(podsPrefix), limit: limit, places: make([]place, 1)}
	for {
		if err := l.walk(ctx, cli, 0, 0); err != nil || l.places[0].key == "" {
			return int(l.keys.Load()), err
		}
	}
}

// streamPods calls etcd 3.7's RangeStream, whose responses are encoded like a ResponseOp.
func streamPods(ctx context.Context, cli *clientv3.Client) (count int, err error) {
	stream, err := cli.ActiveConnection().NewStream(ctx, &grpc.StreamDesc{ServerStreams: true},
		"/etcdserverpb.KV/RangeStream", grpc.MaxCallRecvMsgSize(1<<30))
	if err != nil {
		return 0, err
	}
	request := &pb.RangeRequest{Key: []byte(podsPrefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(podsPrefix))}
	if err := errors.Join(stream.SendMsg(request), stream.CloseSend()); err != nil {
		return 0, err
	}
	for {
		var chunk pb.ResponseOp
		if err := stream.RecvMsg(&chunk); err == io.EOF {
			return count, nil
		} else if err != nil {
			return count, err
		}
		count += len(chunk.GetResponseRange().GetKvs())
	}
}

func watchPods(ctx context.Context, cli *clientv3.Client, pods int) (count int, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watch := cli.Watch(ctx, podsPrefix, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(1))
	for count < pods && err == nil {
		response, isOpen := <-watch
		if !isOpen {
			break
		}
		count, err = count+len(response.Events), response.Err()
	}
	return count, err
}
