package integration

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// diskCall is a row of TestEveryDiskCallCanFailOrBlock.
type diskCall struct {
	name     string
	syscalls string // for strace
	reported string // pattern of the calls that health may name
	prepare  func(*scene)
	provoke  func(*scene, context.Context) error

	onSegments bool // only the calls on the topic's existing segments are affected
	reads      bool // a leader hands over, and after a failure its replica is rebuilt
	exits      bool // a failure ends the process
}

var diskCalls = []diskCall{
	{name: "open", syscalls: "openat2", reported: `\w+`, provoke: (*scene).publish}, // every call that takes a name opens its directory
	{name: "read", syscalls: "pread64", reported: "read", provoke: (*scene).readSmall, onSegments: true, reads: true},
	{name: "sendfile", syscalls: "sendfile", reported: "sendfile|read", provoke: (*scene).readAll, onSegments: true, reads: true},
	{name: "write", syscalls: "pwrite64,pwritev,pwritev2", reported: "write", provoke: (*scene).publish, onSegments: true},
	{name: "flush", syscalls: "fdatasync", reported: "flush", provoke: (*scene).publish, onSegments: true, exits: true},
	{name: "rename", syscalls: "/^rename", reported: "rename", provoke: (*scene).publish},
	{name: "remove", syscalls: "unlinkat", reported: "remove", prepare: (*scene).createOther, provoke: (*scene).deleteOther},
}

// fallbacks are what the broker tries after a call has failed. On a real disk they fail too.
var fallbacks = map[string]string{"openat2": ",openat", "sendfile": ",pread64"}

// The faults are injected into real processes, because only those use sendfile, and because a call that blocks under
// a mutex stops virtual time. The deadlines are tested in virtual time.
func TestEveryDiskCallCanFailOrBlock(t *testing.T) {
	system.Tool(t, "strace")
	system.Binary(t)
	var cases sync.WaitGroup
	defer cases.Wait()
	// The cases mostly wait, so -parallel would be too low a limit. Without any, their brokers would starve other tests.
	running := make(chan struct{}, 5)
	for _, call := range diskCalls {
		for _, fault := range []string{"fails", "blocks"} {
			running <- struct{}{}
			cases.Go(func() {
				defer func() { <-running }()
				for _, nodes := range []int{1, 3} {
					t.Run(fmt.Sprintf("%s %s on %d", call.name, fault, nodes), func(t *testing.T) {
						newScene(t, nodes).play(call, fault == "blocks")
					})
				}
			})
		}
	}
}

func (s *scene) play(call diskCall, blocks bool) {
	sick, clustered := s.nodes[0], len(s.nodes) > 1
	if call.prepare != nil {
		call.prepare(s)
	}
	tracer := s.inject(call, blocks)
	ctx, cancel := context.WithCancel(s.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer cancel()
	load.Go(func() { _ = call.provoke(s, ctx) }) // it may fail or hang

	if call.exits && !blocks {
		require.Equal(s, 1, sick.Wait(s))
		require.Contains(s, sick.Stderr.String(), "input/output error")
	} else {
		s.requireReported(call, blocks)
	}
	if clustered {
		s.eventually("a read from the cluster", s.readAll)
		s.eventually("a publish to the cluster", s.publish)
	}
	if clustered && call.reads {
		system.Await(s, "the handover", func() bool { return s.metric("cluster_leaders") == 0 })
	}
	rebuilds := clustered && call.reads && !blocks
	if rebuilds {
		system.Await(s, "a rebuild to start", func() bool { return strings.Contains(sick.Stderr.String(), "rebuilding a replica") })
	}
	if !sick.Exited() {
		s.requireAlive()
	}

	tracer.Kill()
	if sick.Exited() {
		sick.Start(s)
	}
	s.eventually("a publish after the fault", s.publish)
	s.eventually("a read after the fault", s.readAll)
	if rebuilds {
		system.Await(s, "the rebuild", func() bool { return s.metric("cluster_rebuilds_total") > 0 })
	}
	if clustered {
		s.command("cluster", "verify", "orders")
	}
}

func (s *scene) requireReported(call diskCall, blocks bool) {
	line, metric, floor := "a disk call failed", "storage_errors_total", 0.0
	if blocks {
		line, metric, floor = "a disk call is blocked", "storage_call_running_seconds", 5
	}
	problem := regexp.MustCompile(`"problem": "(a|the) disk [^"]*\b(append|` + call.reported + `)\b`)
	system.Await(s, "the log", func() bool { return strings.Contains(s.nodes[0].Stderr.String(), line) })
	system.Await(s, "health", func() bool { return problem.MatchString(s.get("/healthz")) })
	require.Greater(s, s.metric(metric), floor)
}

// requireAlive checks that the node still closes a connection that says nothing, and passes its probe.
func (s *scene) requireAlive() {
	silent, err := net.Dial("tcp", s.nodes[0].Client)
	require.NoError(s, err)
	defer silent.Close()
	require.NoError(s, silent.SetDeadline(time.Now().Add(system.Patience)))
	_, err = io.ReadAll(silent)
	require.NoError(s, err)
	require.Contains(s, s.get("/livez"), "alive")
}

// scene is one or three brokers. The first leads the topic "orders", and gets the fault.
type scene struct {
	*testing.T
	nodes  system.Cluster
	client *client.Client
}

// stored is published before the fault. A large value fills half a segment and leaves by sendfile.
var stored = [][]byte{[]byte("small"), bytes.Repeat([]byte("a"), 40<<10), bytes.Repeat([]byte("b"), 40<<10)}

func newScene(t *testing.T, nodes int) *scene {
	// With the journal, a write may or may not be deferred to the flush, whose failure ends the process.
	flags := []string{"--storage.journal_bytes", "0"}
	if nodes > 1 {
		flags = append(flags, "--cluster.balance", "off", "--cluster.election_timeout", "2s")
	}
	s := &scene{T: t, nodes: system.StartCluster(t, system.ClusterOptions{Nodes: nodes, Flags: flags})}
	var err error
	s.client, err = client.Open(t.Context(), s.nodes.Clients())
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.client.Close() }) // requests may have been cut short
	s.create("orders")
	require.NoError(t, s.publish(t.Context()))
	if nodes > 1 {
		system.Await(t, "a quorum without the first node", func() bool { return strings.Contains(s.get("/restartz"), "can be stopped") })
		s.command("cluster", "transfer", "orders/0", "--to", s.nodes[0].Client)
	}
	s.eventually("a read before the fault", s.readAll)
	return s
}

func (s *scene) create(topic string) {
	s.eventually("a topic", func(ctx context.Context) error {
		_, err := s.client.CreateTopic(ctx, topic, protocol.TopicSettings{{ID: protocol.SettingSegmentBytes, Value: 64 << 10}}, true)
		return err
	})
}

func (s *scene) createOther() { s.create("other") }

// inject makes a call fail or block on the first node, until the returned process is killed.
func (s *scene) inject(call diskCall, blocks bool) *system.Process {
	syscalls, effect := call.syscalls+fallbacks[call.syscalls], "error=EIO"
	if blocks {
		syscalls, effect = call.syscalls, "delay_enter=1000s"
	}
	args := []string{"-f", "-o", os.DevNull, "-p", strconv.Itoa(s.nodes[0].PID), "-e", "trace=" + syscalls, "-e", "inject=" + syscalls + ":" + effect}
	if call.onSegments {
		segments, err := filepath.Glob(filepath.Join(s.nodes[0].Dir, "topics", "orders.*", "0", "*.wal"))
		require.NoError(s, err)
		for _, name := range segments {
			args = append(args, "-P", name)
		}
	}
	tracer := system.Start(s, exec.Command("strace", args...))
	system.Await(s, "strace", func() bool { return tracer.Exited() || strings.Contains(tracer.Stderr.String(), "attached") })
	if strings.Contains(tracer.Stderr.String(), "not permitted") {
		s.Skipf("strace may not attach here: %s", &tracer.Stderr)
	}
	require.False(s, tracer.Exited(), tracer.Stderr.String())
	return tracer
}

// publish appends to the active segment, and then starts new ones.
func (s *scene) publish(ctx context.Context) error {
	p, err := s.client.NewProducer()
	if err != nil {
		return err
	}
	for _, value := range stored {
		if _, err = p.Send(ctx, client.Message{Topic: "orders", Value: value}); err != nil {
			break
		}
	}
	return cmp.Or(err, p.Close(ctx))
}

func (s *scene) readSmall(ctx context.Context) error { return s.read(ctx, stored[:1]) }

func (s *scene) readAll(ctx context.Context) error { return s.read(ctx, stored) }

func (s *scene) read(ctx context.Context, want [][]byte) error {
	for r, err := range s.client.Read(ctx, "orders", client.From(protocol.Start), client.Until(protocol.At(uint64(len(want))))) {
		if err != nil {
			return err
		}
		if !bytes.Equal(want[0], r.Value) {
			s.Errorf("wrong value at offset %d", r.Offset)
		}
		want = want[1:]
	}
	if len(want) > 0 {
		return io.ErrUnexpectedEOF
	}
	return nil
}

func (s *scene) deleteOther(ctx context.Context) error { return s.client.DeleteTopic(ctx, "other") }

// eventually repeats a request until it succeeds.
func (s *scene) eventually(what string, request func(context.Context) error) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), system.Patience)
	defer cancel()
	for err := request(ctx); err != nil; err = request(ctx) {
		s.Logf("%s: %v", what, err)
		require.NoError(s, ctx.Err(), what)
		time.Sleep(time.Second)
	}
}

func (s *scene) command(args ...string) {
	s.Helper()
	s.eventually(strings.Join(args, " "), func(context.Context) error {
		cmd := exec.Command(system.Binary(s), args...)
		cmd.Env = []string{"MILLRACE_ADDR=" + s.nodes.Clients()}
		if p := system.Start(s, cmd); p.Wait(s) != 0 {
			return fmt.Errorf("%s%s", &p.Stdout, &p.Stderr)
		}
		return nil
	})
}

// get returns a status page of the first node.
func (s *scene) get(path string) string {
	s.Helper()
	response, err := (&http.Client{Timeout: system.Patience}).Get("http://" + s.nodes[0].HTTP + path)
	require.NoError(s, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(s, err)
	return string(body)
}

func (s *scene) metric(name string) (value float64) {
	s.Helper()
	_, rest, _ := strings.Cut(s.get("/metrics"), "\nmillrace_"+name+" ")
	_, err := fmt.Sscan(rest, &value)
	require.NoError(s, err, name)
	return value
}
