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
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// user is the name with which clients log in.
const user = "admin"

// secureCluster has the addresses of each node, and their common certificate and key.
type secureCluster struct {
	clients, peers []string
	gateways       []string // nil = the nodes have none
	cert           string
}

// nodeArgs returns the arguments of a node. As in deploy/, its gateway gets only addresses.
func (c secureCluster) nodeArgs(i int) []string {
	args := []string{"server", "--data-dir", "data", "--auth", "on", "--http", "off",
		"--listen", c.clients[i], "--peer", c.peers[i], "--join", strings.Join(c.peers, ","),
		"--tls.cert", c.cert, "--tls.key", c.cert, "--cluster.tls_ca", c.cert, "--cluster.tls_names", "127.0.0.1"}
	if c.gateways == nil {
		return args
	}
	return append(args, "--kafka", c.gateways[i], "--kafka-advertise", c.gateways[i],
		"--kafka-gateways", strings.Join(c.gateways, ","))
}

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
	c := secureCluster{clients: addrs[:nodes], peers: addrs[nodes : 2*nodes], cert: r.cert.file}
	program := "millrace"
	if embedded {
		program = "millrace-gateway"
		c.gateways = addrs[2*nodes:]
		s.kafkaTLS = endpoint{addr: c.gateways[nodes-1], tls: r.cert.client, password: r.password}
	}
	for i := range nodes {
		pid, err := s.launch(fmt.Sprint("node", i), filepath.Join(s.programs, program), c.nodeArgs(i)...)
		if err != nil {
			return err
		}
		s.brokers = append(s.brokers, pid)
	}
	s.native = endpoint{addr: strings.Join(c.clients, ","), tls: r.cert.client, password: r.password}
	return s.awaitNodes(ctx, c.clients)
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
		status, err := adminwire.AskStatus(ctx, raw.Of(c), "")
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
