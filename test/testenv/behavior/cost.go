package behavior

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"regexp"
	"strings"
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

// Subject is an interface whose costs are measured.
type Subject struct {
	Interface
	Name  string
	Speak Protocol
	PID   int // of the driver's own process, if it has one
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
	messages         int
	servers, clients []int            // process IDs
	nodeClients      []*client.Client // one for each node
}

func (subject Subject) measure(t *testing.T, c costCase) {
	m := subject.newMeter(t, c)
	m.seed(c.Batches)
	for _, op := range operations {
		if !selects(*costOperations, op.name) || subject.lacks(op.needs) {
			continue
		}
		row := m.record(op.prepare(m))
		row.Interface, row.Operation, row.Case = subject.Name, op.name, c
		file, err := os.OpenFile(*costFile, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
		m.ok(err)
		m.ok(json.NewEncoder(file).Encode(row))
		m.ok(file.Close())
	}
}

func (subject Subject) newMeter(t *testing.T, c costCase) *meter {
	s := newRealScene(t, subject.Interface, layout{c.Nodes, c.Partitions}, system.Binary(t))
	m := &meter{scene: s, messages: *costSize * c.Scale, clients: []int{os.Getpid()}}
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
	case Kafka, SQS:
		nodes := strings.Join(native.Addrs, ",")
		gateway := system.Serve(t, system.Gateway(t), "--addr", nodes, "--kafka", anyPort, "--sqs", anyPort)
		m.servers = append(m.servers, gateway.Cmd.Process.Pid)
		s.at.Addrs = []string{map[Protocol]string{Kafka: gateway.Kafka, SQS: gateway.SQS}[subject.Speak]}
	}
	return m
}

// record returns the costs of some work.
func (m *meter) record(work func()) costRow {
	requests := m.requests()
	servers, clients := m.watch(m.servers), m.watch(m.clients)
	work()
	row := costRow{Servers: servers(), Client: clients()}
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
