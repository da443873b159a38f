// Package monitor samples a node, keeps the last hour in memory, and joins what the nodes of a cluster know into the
// replies of package activity.
//
// Every node samples itself and the partitions that it leads, at the same multiples of activity.Interval. Nothing is
// replicated: the node that is asked sends one query to each other node and adds up the answers. So a history survives
// a change of leader, and lacks only the share of a node that is down or has restarted.
//
// The history is not stored, because an idle cluster would then write all the time, and Prometheus keeps a longer past.
// A missing answer is reported and not awaited, because the diagnosis is needed most while a node is down.
package monitor

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// Cluster is what a monitor needs from its cluster.
type Cluster interface {
	forward.Cluster
	// Members lists the nodes by id, without their usage. It asks no other node.
	Members() []Member
}

// Member is a node of the cluster.
type Member struct {
	ID   uint64
	Node activity.Node
}

// Viewer is the client whose rights filter an overview. Its fields are those of forward.Execution.
type Viewer struct {
	User, Principal string
	Host            netip.Addr
}

// Visible reports whether a user may describe a resource.
type Visible func(on access.Resource, name string) bool

// Coordinators tell what this node knows of the consumer groups that it coordinates.
type Coordinators interface {
	Membership(group string) (members int, topics []string)
	Failing(group string) []activity.FailingRecord
	AllFailing() map[string][]activity.FailingRecord
}

// Options connect a Monitor to its server.
type Options struct {
	Broker  *broker.Broker
	Cluster Cluster // nil = standalone
	Stats   func() []protocol.Stat
	Health  func() health.Report
	Visible func(ctx context.Context, viewer Viewer) (Visible, error)

	Credentials *certs.ExpiryTracker

	Groups         Coordinators
	ConsoleRecords func() uint64 // the part of the stat records_sent that the console has read
}

// Monitor is safe for concurrent use.
type Monitor struct {
	options  Options
	refusals *health.Refusals

	sampling               chan struct{} // held during a sample, which may sleep
	counters, stepCounters counters      // at the last sample and the last point; guarded by sampling

	expiring chan []partitionQueue // capacity 1; from a sample to RunExpiry
	sampled  chan struct{}         // capacity 1; from Run to RunStalls

	sentHolds bool // the last report had holds; owned by Run

	mu       sync.Mutex
	holds    map[uint64]receivedHolds // by node
	latest   *sample
	loads    []activity.Load // of the last hour, the oldest first
	queues   histories
	unsent   map[string]refusal    // by topic
	progress progressTable         // as of the last sample; replaced, never changed
	stalls   []activity.NamedQueue // likewise
}

// New returns a monitor that answers the other nodes. The caller runs Run.
func New(o Options) *Monitor {
	m := &Monitor{options: o, expiring: make(chan []partitionQueue, 1), sampling: make(chan struct{}, 1), counters: counters{at: o.Broker.Steady()}}
	m.refusals = o.Broker.Runtime().Refusals
	m.sampled = make(chan struct{}, 1)
	m.unsent = map[string]refusal{}
	m.holds = map[uint64]receivedHolds{}
	m.stepCounters = m.counters
	if o.Cluster != nil {
		o.Cluster.Handle(nodeop.Activity, leadercall.Handler(func(ctx context.Context, q *query, _ []byte) (answer, error) { return m.answer(ctx, q) }))
	}
	return m
}

// Run takes a sample at each multiple of activity.Interval, so that all nodes sample at the same moments, until ctx
// ends. After each sample it wakes RunStalls, and reports obstacles and refused publishes to the other nodes.
func (m *Monitor) Run(ctx context.Context) {
	for {
		wait := activity.Interval - time.Duration(m.options.Broker.Now())%activity.Interval
		if wait < activity.Interval/10 { // the timer fired early
			wait += activity.Interval
		}
		if concurrent.Sleep(ctx, wait) != nil {
			return
		}
		m.sampling <- struct{}{}
		m.sample(true)
		<-m.sampling
		select {
		case m.sampled <- struct{}{}:
		default: // RunStalls is still busy
		}
		m.sendHolds(ctx)
		m.sendRefusals(ctx)
	}
}

// patience bounds the time that one sample or query waits for partitions whose appends hang.
type patience struct{ total, partition time.Duration }

const (
	pause            = 500 * time.Microsecond
	maxPatience      = time.Second
	maxPartitionWait = 100 * time.Millisecond
)

// next returns the function with which the reading of one more partition waits for that partition's lock. It resets the
// time allowed for one partition, but not the total.
func (p *patience) next() func() bool {
	p.partition = 0
	return p.wait
}

// wait sleeps briefly for a partition whose lock is taken. It returns false once that partition, or all of them
// together, have used up their time.
func (p *patience) wait() bool {
	if p.total >= maxPatience || p.partition >= maxPartitionWait {
		return false
	}
	p.total, p.partition = p.total+pause, p.partition+pause
	time.Sleep(pause)
	return true
}
