package sim

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// The steps of a transaction last milliseconds, so a fault at a random time seldom interrupts one. This file delays
// those steps, and lets a node fail during one of them.

// txnStep is a write that a transaction causes.
type txnStep string

const (
	firstRun txnStep = "first run" // its first messages in a partition
	decision txnStep = "decision"  // the coordinator's record of its outcome
	marker   txnStep = "marker"    // its END record in a partition
)

// txnFaults watches the requests, relays and disk calls of all nodes.
type txnFaults struct {
	run *run

	mu       sync.Mutex
	rng      *rand.Rand
	active   bool       // the run is in its phase of faults
	trigger  *trigger   // nil = none
	slowNext txn.Target // the partition whose next END record is delayed for long

	owners map[uint64]string          // the transactional ID of each producer ID
	delays map[markerOf]time.Duration // that workloads have asked for
}

// markerOf names the next END record of a transactional ID in a partition.
type markerOf struct {
	id, topic string
	partition uint32
}

// trigger makes the first node fail that stores a step.
type trigger struct {
	step     txnStep
	failures map[*node]failure

	target txn.Target // of the step; zero until it is known. A decision may be in any partition of txn.Topic.
	due    bool       // the next append there is the step
}

// failure is how a node loses its leadership while it stores a record. The record may be lost, or be committed without
// the node's knowledge, or be committed and then replayed.
type failure struct {
	broker *broker.Broker
	before func() // while the record is on its way to the node, which replicates it before it writes it
	during func()
}

func newTxnFaults(r *run) *txnFaults {
	return &txnFaults{run: r, rng: r.Rand("transaction faults"), owners: map[uint64]string{}, delays: map[markerOf]time.Duration{}}
}

// delayMarker is workload.Brokers.DelayMarker.
func (f *txnFaults) delayMarker(id, topic string, partition uint32, d time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.delays[markerOf{id, topic, partition}] = d
}

func (f *txnFaults) setActive(active bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.active = active
}

func (f *txnFaults) setTrigger(t *trigger) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.trigger = t
}

func (f *txnFaults) isWaiting() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.trigger != nil
}

// choose returns a fault in a transaction in place of two thirds of the other faults, if the run has transactions.
func (f *txnFaults) choose() (chosen fault, ok bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.owners) == 0 || !f.run.Fault("fault_in_transaction", 70) || f.rng.IntN(3) == 0 {
		return fault{}, false
	}
	return fault{name: "fault_in_transaction", inject: failInTransaction}, true
}

// failInTransaction waits for a step, and lets the node that stores it fail.
func failInTransaction(c *simCluster, _ *node, rng *rand.Rand) {
	t := &trigger{step: workload.OneOf(rng, firstRun, decision, marker), failures: map[*node]failure{}}
	for _, n := range c.running() {
		t.failures[n] = c.chooseFailure(n, t.step, rng)
	}
	c.transactions.setTrigger(t)
	defer c.transactions.setTrigger(nil)
	const patience, poll = 2 * time.Second, 100 * time.Millisecond
	for waited := time.Duration(0); waited < patience && c.transactions.isWaiting(); waited += poll {
		c.pass(poll)
	}
	if !c.transactions.isWaiting() {
		c.pass(time.Second) // for an election
	}
}

func (c *simCluster) chooseFailure(n *node, step txnStep, rng *rand.Rand) failure {
	cause, exit := workload.OneOf(rng, errKilled, errPowerCut), c.exitOf(n)
	after := workload.Between(rng, 0, workload.OneOf(rng, time.Millisecond, 100*time.Millisecond))
	crash := func() { time.AfterFunc(after, func() { exit(cause) }) }
	others := c.Others(n.Node)
	loseOutgoing := func() {
		for _, other := range others {
			c.Cut(n.Node, other)
		}
	}
	loseIncoming := func() {
		for _, other := range others {
			c.Cut(other, n.Node)
		}
	}
	f := failure{broker: n.Broker, before: func() {}, during: crash}
	switch {
	case len(others) < 2, rng.IntN(4) == 0: // the others need a majority to take over
	case step == decision:
		f.during = workload.OneOf(rng, n.Reset, loseIncoming)
	default: // clients still use the node while the others go on without the record
		f.before, f.during = loseOutgoing, n.Reset
	}
	return f
}

// leads reports whether the node leads a partition.
func (f failure) leads(p txn.Target) bool {
	if f.broker == nil { // it was not running
		return false
	}
	for _, t := range f.broker.Topics() { // unlike a lookup by name, this never waits for the cluster
		if t.Name() == p.Topic && int(p.Partition) < len(t.Partitions()) {
			_, err := t.Partition(p.Partition)
			return err == nil
		}
	}
	return false
}

// onRequest is called for each request that a node serves.
func (f *txnFaults) onRequest(n *node, operation string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch t := f.trigger; {
	case t == nil || t.due:
	case t.step == decision && operation == "TXN_END":
		t.target, t.due = txn.Target{Topic: txn.Topic}, true
	case t.step == firstRun && operation == "PRODUCE" && t.failures[n].leads(t.target):
		t.due = true
		t.failures[n].before()
	}
}

// onRelay is called when a BEGIN or END record leaves for a partition.
func (f *txnFaults) onRelay(step txnStep, to txn.Target) {
	f.mu.Lock()
	defer f.mu.Unlock()
	t := f.trigger
	if t == nil || t.due || t.step != step {
		return
	}
	t.target, t.due = to, step == marker
	for _, failure := range t.failures {
		if t.due && failure.leads(to) {
			failure.before()
		}
	}
}

// beforeRelay is called before a node sends records to a partition. It delays some END records.
func (f *txnFaults) beforeRelay(ctx context.Context, to txn.Target, d *txn.Delivery) {
	step, delay := f.inspect(to, d)
	if delay > 0 {
		f.run.Disturb()
		f.run.Note("fault", "a marker for %s/%d is delayed for %v", to.Topic, to.Partition, delay)
		f.run.Reach("delayed marker")
		workload.Sleep(ctx, delay)
	}
	f.onRelay(step, to)
}

// inspect returns the step that a delivery leads to, if any, and for how long to delay it.
func (f *txnFaults) inspect(to txn.Target, d *txn.Delivery) (step txnStep, delay time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, parcel := range d.Parcels {
		var begin txn.Begin
		var end txn.End
		switch record := protocol.Frame(parcel.Frames); {
		case record.Opcode() == protocol.ControlTxnBegin && begin.Decode(record.Body()) == nil:
			f.owners[begin.ID] = begin.Owner
			step = cmp.Or(step, firstRun)
		case record.Opcode() == protocol.ControlTxnEnd && end.Decode(record.Body()) == nil:
			delay = max(delay, f.markerDelay(f.owners[end.ID], to))
			step = cmp.Or(step, marker)
		}
	}
	return step, delay
}

// markerDelay returns how long an END record takes to reach a partition; usually 0. mu is held.
func (f *txnFaults) markerDelay(id string, to txn.Target) time.Duration {
	name := markerOf{id, to.Topic, to.Partition}
	asked := f.delays[name]
	delete(f.delays, name)
	switch {
	case !f.active:
		return 0
	case asked > 0:
		return asked
	case to == f.slowNext:
		f.slowNext = txn.Target{}
		return workload.Between(f.rng, 2*time.Second, 4*time.Second)
	case f.run.Fault("slow_markers", 40) && f.rng.IntN(8) == 0:
		return workload.Between(f.rng, 0, workload.OneOf(f.rng, 200*time.Millisecond, 2*time.Second))
	}
	return 0
}

// onDiskCall is called before each call to a node's disk.
func (f *txnFaults) onDiskCall(n *node, op vfs.Op) {
	if fail := f.takeFailure(n, op); fail != nil {
		fail()
	}
}

// takeFailure ends the trigger and returns the node's failure if the call stores the step. Otherwise it returns nil.
func (f *txnFaults) takeFailure(n *node, op vfs.Op) func() {
	f.mu.Lock()
	defer f.mu.Unlock()
	t := f.trigger
	if t == nil || !t.due || !t.isAppend(op) {
		return nil
	}
	f.run.Note("fault", "%v fails while it stores a transaction's %s in %s", n, t.step, path.Dir(op.Name))
	f.run.Reach("failure at a transaction's " + string(t.step))
	f.trigger = nil
	f.slowNext = t.target // so that clients see what the next leader has without that record
	return t.failures[n].during
}

// isAppend reports whether a disk call appends to the trigger's target.
func (t *trigger) isAppend(op vfs.Op) bool {
	writesSegment := slices.Contains([]vfs.OpKind{vfs.OpWrite, vfs.OpWritev}, op.Kind) && path.Ext(op.Name) == ".wal"
	inTopic := strings.HasPrefix(op.Name, "topics/"+t.target.Topic+".")
	inPartition := t.step == decision || path.Base(path.Dir(op.Name)) == fmt.Sprint(t.target.Partition)
	return writesSegment && inTopic && inPartition
}
