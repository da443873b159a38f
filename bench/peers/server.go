package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/bench/peers/peer"
	"github.com/millrace-mq/millrace/client"
)

type endpoint struct {
	addr     string
	tls      *tls.Config  // nil without TLS
	password string       // empty without a login
	link     *delayedLink // nil if clients connect directly
}

// server is the processes of one side, and their data.
type server struct {
	dir                     string
	programs                string // directory of another build of millrace; empty for ours
	certFile                string // which commands must trust
	processes               []*peer.Process
	brokers, gateways       []int // process IDs
	native, kafka, kafkaTLS endpoint
	api                     string   // address of the first node's HTTP API, if the workload needs it
	versions                []string // of the programs other than this build of millrace

	cluster peer.Cluster // set if the package peer runs the processes
}

// startServer runs start in a new directory, and cleans up if that fails.
func startServer(ctx context.Context, parent string, start func(context.Context, *server) error) (*server, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*patience)
	defer cancel()
	dir, err := os.MkdirTemp(parent, "server")
	if err != nil {
		return nil, err
	}
	s := &server{dir: dir}
	if err := start(ctx, s); err != nil {
		logs, _ := filepath.Glob(filepath.Join(dir, "*", "*.log")) // only for the error message
		for _, name := range logs {
			text, _ := os.ReadFile(name)
			err = fmt.Errorf("%w\n%s", err, text[:min(len(text), 2000)])
		}
		return nil, errors.Join(err, s.stop())
	}
	return s, nil
}

// launch starts a program in a subdirectory, and returns its process ID.
func (s *server) launch(subdirectory, program string, args ...string) (int, error) {
	dir := filepath.Join(s.dir, subdirectory)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return 0, err
	}
	p, err := peer.Launch(dir, program, args...)
	if err != nil {
		return 0, err
	}
	s.processes = append(s.processes, p)
	return p.PID(), nil
}

// runProgram runs one of our programs to its end, and returns its output.
func runProgram(ctx context.Context, program string, args ...string) ([]byte, error) {
	var stderr strings.Builder
	c := exec.CommandContext(ctx, peer.Program(program), args...)
	c.Stderr = &stderr
	text, err := c.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %.2000s", c, err, stderr.String())
	}
	return text, nil
}

// secure reports whether Kafka clients must log in.
func (s *server) secure() bool { return s.kafkaTLS.password != "" }

func (s *server) nodes() int {
	if s == nil {
		return 0
	}
	return len(s.brokers)
}

func (s *server) checkRunning() error {
	for _, p := range s.processes {
		if _, err := gauge.ReadUsage(p.PID()); err != nil {
			return err
		}
	}
	return nil
}

// stop ends the processes and deletes their data.
func (s *server) stop() error {
	if s == nil {
		return nil
	}
	if s.cluster != nil {
		s.cluster.Stop()
	}
	for _, p := range s.processes {
		p.Stop()
	}
	return os.RemoveAll(s.dir)
}

// usage returns what the brokers and the gateways have used since their start.
func (s *server) usage() (brokers, gateways gauge.Usage, err error) {
	if brokers, err = usage(s.brokers); err != nil {
		return brokers, gateways, err
	}
	gateways, err = usage(s.gateways)
	return brokers, gateways, err
}

func (s *server) cpu() (time.Duration, error) {
	brokers, gateways, err := s.usage()
	return brokers.CPU + gateways.CPU, err
}

func usage(pids []int) (sum gauge.Usage, err error) {
	for _, pid := range pids {
		one, err := gauge.ReadUsage(pid)
		if err != nil {
			return sum, err
		}
		sum.CPU += one.CPU
		sum.RSSPeak += one.RSSPeak
	}
	return sum, nil
}

// stat returns the sum of a counter over all nodes of millrace.
func (s *server) stat(ctx context.Context, name string) (sum int, err error) {
	node := native{endpoint: s.native}
	for addr := range strings.SplitSeq(s.native.addr, ",") {
		node.addr = addr
		err := node.with(ctx, func(c *client.Client) error {
			stats, err := c.Stats(ctx)
			sum += int(stats.Get(name))
			return err
		})
		if err != nil {
			return 0, err
		}
	}
	return sum, nil
}

// stored returns the size of a topic's log on a single node, as retention counts it.
func (s *server) stored(ctx context.Context, topic string) (int64, error) {
	if s.native.addr != "" {
		return native{endpoint: s.native}.stored(ctx, topic)
	}
	segments, err := s.kafkaSegments(topic)
	var sum int64
	for _, name := range segments {
		info, err := os.Stat(name)
		if err != nil {
			return 0, err
		}
		sum += info.Size()
	}
	return sum, err
}

func (s *server) kafkaSegments(topic string) ([]string, error) {
	return filepath.Glob(filepath.Join(s.dir, "kafka*", "data", topic+"-*", "*.log*"))
}

// ports is the --port-file of a broker, a cluster or a gateway.
type ports struct {
	Client, API, Kafka, SQS string
	PID                     int
	Nodes                   []ports
}

// serve starts one of our programs and waits until it is ready.
func (s *server) serve(ctx context.Context, program string, args ...string) (p ports, err error) {
	file := filepath.Join(s.dir, program+".json")
	if p.PID, err = s.launch(program, filepath.Join(s.programs, program), append(args, "--port-file", file)...); err != nil {
		return p, err
	}
	err = s.retry(ctx, func() error {
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		return json.Unmarshal(text, &p)
	})
	return p, err
}

const anyPort = "127.0.0.1:0"

// useBuild makes the server run the programs in a directory; empty = this build.
func (s *server) useBuild(programs string) {
	s.programs = programs
	if programs != "" {
		other := peer.Maker{Name: "millrace", Ask: []string{filepath.Join(programs, "millrace"), "version"}}
		s.versions = []string{other.Version()}
	}
}

// oneProcessArgs start a standalone broker with a gateway. As in deploy/, the gateway gets only addresses.
var oneProcessArgs = []string{"server", "--data-dir", "data", "--listen", anyPort, "--http", "off", "--kafka", anyPort}

// startOneProcess starts a standalone broker or a secure cluster, with a gateway in each process.
func (r *run) startOneProcess(ctx context.Context, w workload, programs string) (*server, error) {
	return startServer(ctx, r.dir, func(ctx context.Context, s *server) error {
		s.useBuild(programs)
		if w.secure {
			return r.startSecureCluster(ctx, s, w.nodes, true)
		}
		if w.nodes != 1 || w.tls {
			return errors.New("this side is a secure cluster, or has one node and no TLS")
		}
		p, err := s.serve(ctx, "millrace-gateway", oneProcessArgs...)
		if err != nil {
			return err
		}
		s.brokers, s.native.addr, s.kafka.addr = []int{p.PID}, p.Client, p.Kafka
		return nil
	})
}

// startMillrace starts the nodes of a row. With TLS, the gateway uses it on both of its sides.
func (r *run) startMillrace(ctx context.Context, w workload, withGateway bool, programs string) (*server, error) {
	return startServer(ctx, r.dir, func(ctx context.Context, s *server) error {
		s.useBuild(programs)
		if err := r.startNodes(ctx, s, w); err != nil || !withGateway {
			return err
		}
		args := []string{"--kafka", anyPort, "--addr", s.native.addr}
		if w.tls {
			args = append(args, "--tls-ca", r.cert.file, "--listen-cert", r.cert.file, "--listen-key", r.cert.file)
		}
		gateway, err := s.serve(ctx, "millrace-gateway", args...)
		if err != nil {
			return err
		}
		s.gateways = []int{gateway.PID}
		if w.tls {
			s.kafkaTLS = endpoint{addr: gateway.Kafka, tls: r.cert.client, password: s.native.password}
		} else {
			s.kafka.addr = gateway.Kafka
		}
		return nil
	})
}

func (r *run) startNodes(ctx context.Context, s *server, w workload) error {
	if w.secure {
		return r.startSecureCluster(ctx, s, w.nodes, false)
	}
	args := []string{"dev", "--data", "data", "--listen", anyPort, "--http", "off"}
	if !w.withAPI { // otherwise it gets a free port
		args = append(args, "--api", "off")
	}
	if w.nodes > 1 {
		args = append(args, "--nodes", strconv.Itoa(w.nodes))
	}
	if w.tls {
		s.native.tls, s.certFile = r.cert.client, r.cert.file
		args = append(args, "--tls.cert", r.cert.file, "--tls.key", r.cert.file)
	}
	broker, err := s.serve(ctx, "millrace", args...)
	if err != nil {
		return err
	}
	if w.nodes == 1 {
		broker.Nodes = []ports{broker}
	}
	var addrs []string
	for _, node := range broker.Nodes {
		addrs = append(addrs, node.Client)
		s.brokers = append(s.brokers, node.PID)
	}
	s.native.addr = strings.Join(addrs, ",")
	s.api = broker.Nodes[0].API
	return nil
}

// retry calls f until it succeeds, ctx ends or a process exits.
func (s *server) retry(ctx context.Context, f func() error) error {
	for {
		err := f()
		if err == nil || ctx.Err() != nil {
			return err
		}
		if exited := s.checkRunning(); exited != nil {
			return errors.Join(err, exited)
		}
		time.Sleep(20 * time.Millisecond)
	}
}
