package behavior

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// This file measures what operations cost through a driver, for make costs. It needs Linux.

var (
	costFile       = flag.String("costs", "", "measure costs, and append them to this `file`")
	costSize       = flag.Int("cost-size", 1000, "the usual number of messages")
	costInterfaces = flag.String("cost-interfaces", "", "a `regexp` for the names of interfaces")
	costOperations = flag.String("cost-operations", "", "a `regexp` for the names of operations")
	costCases      = flag.String("cost-cases", "", "a `regexp` for cases such as nodes=3,partitions=64,batches,x10")
)

// Subject is an interface whose costs are measured. Its functions do what a Driver cannot, or does only for one
// message at a time. They use the interface as its documentation advises for many messages.
type Subject struct {
	Interface
	Name  string
	Speak Protocol
	PID   int // of the driver's own process, if it has one

	Batch  Sender // all messages have the same delay
	Atomic Sender // nil = the interface lacks Transactions

	// Consume runs a Load. nil = Driver.Work does.
	Consume func(ctx context.Context, e Endpoint, l Load) error

	// Replay reads the topic's n messages. nil = Driver.Follow does.
	Replay func(ctx context.Context, e Endpoint, n int) error

	// Lists has the listings that the interface offers.
	Lists map[Feature]Lister
}

// Sender publishes messages, and waits until all are stored.
type Sender func(ctx context.Context, e Endpoint, messages []Message) error

// Lister reads a listing to its end, and returns the number of its items. Only some listings concern the queue.
type Lister func(ctx context.Context, e Endpoint, queue string) (int, error)

// Transactions is the feature of Subject.Atomic.
const Transactions Feature = "transactions"

// The listings. Those of messages include their content.
const (
	ListWaiting  Feature = "listing waiting jobs"
	ListMatching Feature = "listing waiting jobs by header" // those that match RareFilter
	ListFinished Feature = "listing finished jobs"
	ListDead     Feature = "listing dead letters"
	ListDelayed  Feature = "listing delayed messages"
	ListTraced   Feature = "tracing a key"             // the events of SoughtKey in the topic
	ListFound    Feature = "searching for a key"       // the messages with SoughtKey in all topics
	ListQueues   Feature = "listing queues of a topic" // with their counts
	ListTopics   Feature = "listing topics"
)

var listings = []Feature{
	ListWaiting, ListMatching, ListFinished, ListDead, ListDelayed, ListTraced, ListFound, ListQueues, ListTopics,
}

const (
	// SoughtKey is the key of one stored message.
	SoughtKey = "7"
	// RareFilter matches every tenth stored message.
	RareFilter = HeaderName + "=" + rare
	rare       = "rare"
)

// Load is a worker whose handlers return at once.
type Load struct {
	Queue      string
	Slots      int
	SetSize    int  // as in Worker
	Step       Step // of the first attempts of the stored messages: Fail, Then, Batch or a plain Ack
	Deliveries int  // after which the worker stops
}

// StepOf returns what a delivery does. Later attempts and the steps of flows are acked.
func (l Load) StepOf(value string, attempt int) Step {
	if attempt > 1 || value == stepValue {
		return Step{}
	}
	return l.Step
}

// Work runs the load with a driver's worker.
func (l Load) Work(ctx context.Context, e Endpoint, d Driver) error {
	w := Worker{Queue: l.Queue, Slots: l.Slots, SetSize: l.SetSize, SetWait: setWait, Drain: patience}
	return untilCounted(ctx, l.Deliveries, func(ctx context.Context, count func()) error {
		w.Start = func(j Job) Step {
			count()
			return l.StepOf(j.Value, j.Attempt)
		}
		return d.Work(ctx, e, w)
	})
}

// untilCounted stops run once it has counted to n.
func untilCounted(ctx context.Context, n int, run func(ctx context.Context, count func()) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var counted atomic.Int64
	err := run(ctx, func() {
		if counted.Add(1) == int64(n) {
			cancel()
		}
	})
	if err == nil && counted.Load() < int64(n) {
		return fmt.Errorf("only %d of %d messages have arrived", counted.Load(), n)
	}
	return err
}

func (subject Subject) lacks(f Feature) bool {
	switch {
	case f == Transactions:
		return subject.Atomic == nil
	case slices.Contains(listings, f):
		return subject.Lists[f] == nil
	}
	return subject.Interface.lacks(f)
}

// Protocol selects the listener that a Subject uses.
type Protocol int

// The protocols.
const (
	Native Protocol = iota
	HTTP
	Kafka
	SQS
)

// costCase is the brokers and the data with which operations are measured.
type costCase struct {
	Nodes, Partitions int
	Batches           bool // the messages were not published singly
	Scale             int  // times the usual size
}

func (c costCase) String() string {
	published := map[bool]string{false: "singly", true: "batches"}[c.Batches]
	return fmt.Sprintf("nodes=%d,partitions=%d,%s,x%d", c.Nodes, c.Partitions, published, c.Scale)
}

// usage is what some processes have used.
type usage struct {
	CPU        time.Duration
	Peak, Read int64 // bytes; Read counts files and sockets
}

// costRow is one measurement.
type costRow struct {
	Interface, Operation string
	Case                 costCase
	Servers, Client      usage
	Requests             uint64 // of the native protocol, at all nodes

	elapsed time.Duration
	dials   int64 // with the native protocol
}

// deduct takes a multiple of another row's costs off those of the servers.
func (r *costRow) deduct(other costRow, times float64) {
	less := func(a, b float64) float64 { return max(0, a-b*times) }
	r.Servers.CPU = time.Duration(less(float64(r.Servers.CPU), float64(other.Servers.CPU)))
	r.Servers.Read = int64(less(float64(r.Servers.Read), float64(other.Servers.Read)))
	r.Requests = uint64(less(float64(r.Requests), float64(other.Requests)))
}

// SkipUnlessMeasuring skips a test unless the costs of one of these interfaces are wanted.
func SkipUnlessMeasuring(t *testing.T, names ...string) {
	for _, name := range names {
		if *costFile != "" && selects(*costInterfaces, name) {
			return
		}
	}
	t.Skip("runs with make costs")
}

func selects(pattern, name string) bool { return regexp.MustCompile(pattern).MatchString(name) }

// Measure runs the selected operations through an interface, against real processes, and saves their costs.
func Measure(t *testing.T, subject Subject) {
	t.Run(subject.Name, func(t *testing.T) {
		SkipUnlessMeasuring(t, subject.Name)
		for _, l := range []layout{{1, 1}, {1, 64}, {3, 1}, {3, 64}} {
			for _, batches := range []bool{false, true} {
				for _, scale := range []int{1, 10} {
					if c := (costCase{l.nodes, l.partitions, batches, scale}); selects(*costCases, c.String()) {
						t.Run(c.String(), func(t *testing.T) { subject.measure(t, c) })
					}
				}
			}
		}
	})
}

// meter is a scene whose processes are measured.
type meter struct {
	*scene
	subject          Subject
	messages         int
	letters          int              // that killAll has made
	queueName        string           // of the queue that newQueue has made
	dials            atomic.Int64     // of the driver, with the native protocol
	servers, clients []int            // process IDs
	nodeClients      []*client.Client // one for each node
}

func (subject Subject) measure(t *testing.T, c costCase) {
	m := subject.newMeter(t, c)
	m.seed(c.Batches)
	idle, connecting := m.overheads()
	for _, op := range operations {
		if !selects(*costOperations, op.name) || subject.lacks(op.needs) {
			continue
		}
		t.Log(op.name)
		row := m.record(op.prepare(m))
		row.deduct(idle, float64(row.elapsed)/float64(idle.elapsed))
		row.deduct(connecting, float64(row.dials)/float64(connecting.dials))
		row.Interface, row.Operation, row.Case = subject.Name, op.name, c
		file, err := os.OpenFile(*costFile, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
		m.ok(err)
		m.ok(json.NewEncoder(file).Encode(row))
		m.ok(file.Close())
	}
}

func (subject Subject) newMeter(t *testing.T, c costCase) *meter {
	s := newRealScene(t, subject.Interface, layout{c.Nodes, c.Partitions}, system.Binary(t))
	m := &meter{scene: s, subject: subject, messages: *costSize * c.Scale, clients: []int{os.Getpid()}}
	if subject.PID != 0 {
		m.clients = []int{subject.PID}
	}
	for _, server := range s.brokers.(*processes).servers {
		node, err := client.Open(t.Context(), server.Client)
		s.ok(err)
		t.Cleanup(func() { s.ok(node.Close()) })
		m.nodeClients = append(m.nodeClients, node)
		m.servers = append(m.servers, server.Cmd.Process.Pid)
	}
	switch native := s.brokers.endpoint(); subject.Speak {
	case Native:
		s.at = native
		s.at.Dial = m.dial
	case Kafka, SQS:
		nodes := strings.Join(native.Addrs, ",")
		gateway := system.Serve(t, system.Gateway(t), "--addr", nodes, "--kafka", anyPort, "--sqs", anyPort)
		m.servers = append(m.servers, gateway.Cmd.Process.Pid)
		s.at.Addrs = []string{map[Protocol]string{Kafka: gateway.Kafka, SQS: gateway.SQS}[subject.Speak]}
	}
	s.keepConnections()
	return m
}

func (m *meter) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	m.dials.Add(1)
	return new(net.Dialer).DialContext(ctx, network, addr)
}

// overheads returns what the servers use for no operation: while they are idle, which would count against a slow
// client, and for bare connections, which every command line makes.
func (m *meter) overheads() (idle, connecting costRow) {
	m.sleep(moment) // for the seed's replication
	idle = m.record(func() { m.sleep(moment) })
	connecting = m.record(m.times(50, func(int) error {
		c, err := client.Open(m.Context(), m.brokers.endpoint().Addrs[0], client.Dialer(m.dial))
		if err != nil {
			return err
		}
		return c.Close()
	}))
	connecting.deduct(idle, float64(connecting.elapsed)/float64(idle.elapsed))
	return idle, connecting
}

// record returns the costs of some work.
func (m *meter) record(work func()) costRow {
	requests := m.requests()
	servers, clients := m.watch(m.servers), m.watch(m.clients)
	began, dials := time.Now(), m.dials.Load()
	work()
	row := costRow{Servers: servers(), Client: clients(), elapsed: time.Since(began), dials: m.dials.Load() - dials}
	row.Requests = m.requests() - requests
	return row
}

func (m *meter) requests() (sum uint64) {
	for _, node := range m.nodeClients {
		stats, err := node.Stats(m.Context())
		m.ok(err)
		sum += stats.Get("requests") + stats.Get("runs")
	}
	return sum
}

// watch returns a function that tells what some processes have used since this call.
func (m *meter) watch(pids []int) func() usage {
	for _, pid := range pids {
		const resetPeak = "5"
		m.ok(os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte(resetPeak), 0))
	}
	before := m.usageOf(pids)
	return func() usage {
		after := m.usageOf(pids)
		return usage{CPU: after.CPU - before.CPU, Peak: after.Peak, Read: after.Read - before.Read}
	}
}

func (m *meter) usageOf(pids []int) (sum usage) {
	for _, pid := range pids {
		// This is the clock that clock_getcpuclockid returns. The times in /proc have a resolution of only 10 ms.
		var cpu unix.Timespec
		m.ok(unix.ClockGettime(int32(^pid<<3|2), &cpu))
		sum.CPU += time.Duration(cpu.Nano())
		sum.Peak += m.procNumber(pid, "status", "VmHWM:") << 10
		sum.Read += m.procNumber(pid, "io", "rchar:")
	}
	return sum
}

func (m *meter) procNumber(pid int, file, label string) (n int64) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	m.ok(err)
	_, rest, _ := strings.Cut(string(text), label)
	_, err = fmt.Sscan(rest, &n)
	m.ok(err)
	return n
}
