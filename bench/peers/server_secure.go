package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/bench/peers/peer"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// user is the name with which clients log in.
const user = "admin"

// startSecureCluster starts nodes that have TLS on every link and require a login. With embedded, each has a gateway
// in its process.
func (r *run) startSecureCluster(ctx context.Context, s *server, nodes int, embedded bool) error {
	if err := r.initCluster(ctx, s); err != nil {
		return err
	}
	addrs, err := peer.FreeAddrs(3 * nodes)
	if err != nil {
		return err
	}
	clients, peers, gateways := addrs[:nodes], addrs[nodes:2*nodes], addrs[2*nodes:]
	cert := r.cert.file
	for i := range nodes {
		program := "millrace"
		args := []string{"server", "--data-dir", "data", "--auth", "on", "--http", "off",
			"--listen", clients[i], "--peer", peers[i], "--join", strings.Join(peers, ","),
			"--tls.cert", cert, "--tls.key", cert, "--cluster.tls_ca", cert, "--cluster.tls_names", "127.0.0.1"}
		if embedded {
			program = "millrace-gateway"
			args = append(args, "--kafka", gateways[i], "--kafka-advertise", gateways[i], "--kafka-gateways", strings.Join(gateways, ","),
				"--nodes-ca", cert, "--listen-cert", cert, "--listen-key", cert)
			s.kafkaTLS = endpoint{addr: gateways[i], tls: r.cert.client, password: r.password}
		}
		pid, err := s.launch(fmt.Sprint("node", i), filepath.Join(s.programs, program), args...)
		if err != nil {
			return err
		}
		s.brokers = append(s.brokers, pid)
	}
	s.native = endpoint{addr: strings.Join(clients, ","), tls: r.cert.client, password: r.password}
	return s.awaitNodes(ctx, clients)
}

// initCluster prepares the data directory of the first node.
func (r *run) initCluster(ctx context.Context, s *server) error {
	file := filepath.Join(s.dir, "password")
	if err := os.WriteFile(file, []byte(r.password), 0o600); err != nil {
		return err
	}
	program, data := filepath.Join(s.programs, "millrace"), filepath.Join(s.dir, "node0", "data")
	if _, err := runProgram(ctx, program, "user", "add", user, "--role", "admin", "--new-password", file, "--data-dir", data); err != nil {
		return err
	}
	_, err := runProgram(ctx, program, "cluster", "init", "--data-dir", data)
	return err
}

// awaitNodes waits until each node accepts the login and has all others in sync. A topic that is created earlier can
// begin with too few replicas.
func (s *server) awaitNodes(ctx context.Context, addrs []string) error {
	checkSync := func(c *client.Client) error {
		status, err := adminwire.AskStatus(ctx, c, "")
		if err != nil {
			return err
		}
		replicas := status.Metadata.Replicas
		behind := slices.ContainsFunc(replicas, func(r adminwire.Replica) bool { return !r.State.Current() })
		if behind || len(replicas) < len(addrs) {
			return fmt.Errorf("not in sync: %+v", status)
		}
		return nil
	}
	node := native{endpoint: s.native}
	for _, addr := range addrs {
		node.addr = addr
		if err := s.retry(ctx, func() error { return node.with(ctx, checkSync) }); err != nil {
			return err
		}
	}
	return nil
}
