package partition

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/delays"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
)

// Inspector exposes a partition's private state to the tests of package broker, which run whole brokers. Product
// code does not use it.
type Inspector struct{ p *Core }

// Inspect returns an Inspector for p.
func (p *Core) Inspect() Inspector { return Inspector{p} }

// Internals is a snapshot of private state.
type Internals struct {
	Dirty         bool   // something changed since the last checkpoint
	Checkpoint    uint64 // index that it covers
	Pin           uint64 // retention keeps the frames from this index on
	Rebuilds      int
	Dying         bool // a queue has a pending dead letter
	ChecksExpiry  bool // a queue reads frames before it leases them
	UnsentFired   int64
	ClaimedGroups int
}

// Internals returns the snapshot.
func (i Inspector) Internals() Internals {
	p := i.p
	in := Internals{Dirty: p.checkpoints.Dirty(), Pin: p.checkpoints.Pin(), UnsentFired: p.delays.Unsent(), ClaimedGroups: p.groups.Claimed()}
	st := p.lockState()
	defer st.Unlock()
	in.Checkpoint, in.Rebuilds = st.saved.Index, st.rebuilds
	for _, q := range st.queues {
		in.Dying = in.Dying || len(q.machine.Dying(1, nil)) > 0
		in.ChecksExpiry = in.ChecksExpiry || q.expiryLookup() != nil
	}
	return in
}

// Producers calls f with the locked table of producers.
func (i Inspector) Producers(f func(*producerstate.Table)) {
	d := i.p.producers.Lock()
	defer d.Unlock()
	f(&d.Sequences)
}

// Relocation returns the CarrierOwner that retention uses.
func (i Inspector) Relocation() delays.CarrierOwner { return &relocation{Core: i.p} }

// Spent returns the rule by which a compaction that started now would decide which control records are no longer
// needed.
func (i Inspector) Spent() (*retention.Spent, error) { return i.p.retention.Spent() }

// QueueCompaction queues the partition regardless of its settings.
func (i Inspector) QueueCompaction() { i.p.compaction.Request(true) }

// Rebuild rebuilds the state from checkpoint and log, as a failed append does.
func (i Inspector) Rebuild() error {
	st := i.p.lockState()
	defer st.UnlockAll()
	return st.rebuildState()
}

// ConsumeAtOnce is Core.Consume without the wait for a backfill.
func (i Inspector) ConsumeAtOnce(generation uint32, spec *protocol.SubscriptionSpec, o ConsumerOptions) (*Consumer, protocol.QueueSubscribeReply, error) {
	return i.p.openQueue(context.Background(), numbered(generation), asItIs).join(spec, o)
}

// HoldDeadLetters keeps dying messages from getting their letters until release is called.
func (i Inspector) HoldDeadLetters() (release func()) { return i.p.rt.DeadLetters.Hold() }

// Thaw makes the partition's timers act as if the process had been frozen until now.
func (i Inspector) Thaw() { i.p.rt.Timers.Suspension().Tick(time.Unix(0, 0)) }

// Step calls before with the partition's timers stopped, then runs one scheduler step for the partition.
func (i Inspector) Step(before func()) error {
	i.p.timer.Pause()
	defer i.p.timer.Resume()
	before()
	return i.p.timer.StepNow()
}

// OfConsumer returns the partition that c consumes.
func OfConsumer(c *Consumer) *Core { return c.queue.part }

// Grow counts bytes as appended without writing them, so that a test can make a checkpoint due.
func (i Inspector) Grow(bytes uint64) { i.p.appender.CountReplay(bytes) }

// Budget returns the memory budget of the partition's node.
func (i Inspector) Budget() *budget.Budget { return i.p.rt.Memory }
