package main

import (
	"context"
	"fmt"
	"math"
	"os"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

var unlimited = grpc.MaxCallRecvMsgSize(math.MaxInt32)

// A caller makes calls that are not retried, and counts those that begin while isCounting is set.
type caller struct {
	isCounting, connectsForEach   atomic.Bool
	succeeded, failed, background atomic.Int64
}

// call uses the client's connection, or one of its own as a proxy without a pool does. It returns
// whether the call succeeded.
func (c *caller) call(
	ctx context.Context, at *balancer, client *clientv3.Client, timeout time.Duration,
	do func(context.Context, *grpc.ClientConn) error,
) bool {
	isCounted := c.isCounting.Load()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var err error
	conn := client.ActiveConnection()
	if c.connectsForEach.Load() {
		secured := grpc.WithTransportCredentials(credentials.NewTLS(at.tls))
		if conn, err = grpc.Dial(at.members[0], secured, grpc.WithContextDialer(at.open)); err == nil {
			defer conn.Close()
		}
	}
	if err == nil {
		err = do(ctx, conn)
	}
	if isCounted && err == nil {
		c.succeeded.Add(1)
	} else if isCounted && c.failed.Add(1) == 1 {
		fmt.Fprintln(os.Stderr, "the first failed call:", err)
	}
	return err == nil
}
