package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/net/http2"
)

// secure holds the files of the flags of TLS; without a CA the load goes in plain text.
var secure struct{ ca, cert, key string }

func secureFlags(flags *flag.FlagSet) {
	flags.StringVar(&secure.ca, "cacert", "", "CA of the server's certificate; empty: no TLS")
	flags.StringVar(&secure.cert, "cert", "", "certificate to show")
	flags.StringVar(&secure.key, "key", "", "key of that certificate")
}

// secureConfig is what the flags ask for; nil without TLS.
func secureConfig() (*tls.Config, error) {
	if secure.ca == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(secure.ca)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s holds no certificate", secure.ca)
	}
	if secure.cert != "" {
		pair, err := tls.LoadX509KeyPair(secure.cert, secure.key)
		if err != nil {
			return nil, err
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

// runHandshake makes connections, one after the other for each worker. One counts when the server
// has sent its first frame: only then has it accepted the client's certificate.
func runHandshake(ctx context.Context, args []string) (*report, error) {
	flags, c := newFlags("handshake", 2_000, 30)
	flags.Parse(args)
	config, err := secureConfig()
	if err != nil {
		return nil, err
	}
	if config == nil {
		return nil, errors.New("--cacert is needed")
	}
	config.NextProtos = []string{"h2"}
	nobody := []*clientv3.Client{nil}
	return c.drive(ctx, nobody, func(ctx context.Context, _ *clientv3.Client, _, _ int) error {
		dialer := &tls.Dialer{NetDialer: &net.Dialer{}, Config: config}
		conn, err := dialer.DialContext(ctx, "tcp", c.endpoint)
		if err != nil {
			return err
		}
		defer conn.Close()
		if _, err := conn.Write([]byte(http2.ClientPreface)); err != nil {
			return err
		}
		framer := http2.NewFramer(conn, conn)
		if err := framer.WriteSettings(); err != nil {
			return err
		}
		_, err = framer.ReadFrame()
		return err
	}), nil
}

// runLogin asks for a token with the same name and password, again and again.
func runLogin(ctx context.Context, args []string) (*report, error) {
	flags, c := newFlags("login", 50_000, 5)
	flags.Parse(args)
	clients, closeAll, err := connect(c.endpoint, c.conns)
	if err != nil {
		return nil, err
	}
	defer closeAll()
	return c.drive(ctx, clients, func(ctx context.Context, cli *clientv3.Client, _, _ int) error {
		_, err := cli.Authenticate(ctx, login.user, login.password)
		return err
	}), nil
}
