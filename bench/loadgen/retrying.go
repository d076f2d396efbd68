package main

import (
	"context"
	"crypto/tls"
	"errors"
	"math/rand"
	"net"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

const callTimeout = 5 * time.Second

// A balancer gives each client one connection, to a random member that accepts it. With all
// endpoints in its configuration, clientv3 would connect to every member.
type balancer struct {
	members []string
	// fallback, if any, is dialed when no member accepts.
	fallback string
	tls      *tls.Config
	opened   atomic.Int64
}

func newBalancer(endpoints string) (*balancer, error) {
	config, err := secureConfig()
	return &balancer{members: strings.Split(endpoints, ","), tls: config}, err
}

func (b *balancer) open(ctx context.Context, _ string) (net.Conn, error) {
	var dialer net.Dialer
	var failures error
	var addresses []string
	for _, n := range rand.Perm(len(b.members)) {
		addresses = append(addresses, b.members[n])
	}
	if b.fallback != "" {
		addresses = append(addresses, b.fallback)
	}
	for _, address := range addresses {
		conn, err := dialer.DialContext(ctx, "tcp", address)
		if err == nil {
			b.opened.Add(1)
			return conn, nil
		}
		failures = errors.Join(failures, err)
	}
	return nil, failures
}

// client does not wait for the connection.
func (b *balancer) client(options ...grpc.DialOption) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{
		Endpoints:   b.members[:1],
		DialTimeout: callTimeout,
		DialOptions: append([]grpc.DialOption{grpc.WithContextDialer(b.open)}, options...),
		Logger:      zap.NewNop(),
		TLS:         b.tls,
	})
}

func backOff() { time.Sleep(time.Duration(500+rand.Intn(1000)) * time.Millisecond) }

// retry repeats a call until it succeeds. It returns false if ctx has ended first.
func retry(ctx context.Context, call func(context.Context) error) bool {
	for ctx.Err() == nil {
		attempt, cancel := context.WithTimeout(ctx, callTimeout)
		err := call(attempt)
		cancel()
		if err == nil {
			return true
		}
		backOff()
	}
	return false
}
