package partition

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Partition is the state of one partition, built from its log. A standalone broker opens it once. A cluster member
// creates a new one for each term in which it leads.
//
// Exported methods that broker.Partition also has are documented there in full.
//
// Ownership: safe for concurrent use once Open, Lead or Refuse has returned.
type Partition struct {
	// immutable
	scope
	log     *storage.Log // for reading; nil = not served
	writer  seam.Writer  // for appending
	term    *term        // nil = standalone
	refused error        // why log is nil

	scratchChunks chunkLoader // replaces the log in a partition that only checks a checkpoint

	visibleWhenDurable atomic.Bool
	gone               atomic.Pointer[error] // why the partition was retired
	failed             atomic.Pointer[error] // set by the log's failure callback
	stateBroken        atomic.Pointer[error] // a copy of state.broken, so that health checks take no lock

	hidden atomic.Uint64 // a TRIM record hides the offsets before this one; written under state.mu

	tail    wait.List // waiters for the visible end
	durable wait.List // waiters for the commit index

	saving     longLock  // held while a checkpoint is built and written
	unwritten  []*[]byte // guarded by saving: chunks that were cut but not stored
	compaction CompactionRuns
	sealWanted atomic.Bool  // the next compaction seals the active segment first
	thinnedAt  atomic.Int64 // when the last thinning began, ns since 1970
	thinning   atomic.Bool  // the compaction that runs, or is about to, is a thinning

	backfillFails atomic.Bool // the last step of a backfill has failed

	suspended atomic.Pointer[suspensionReport] // nil = the last maintenance found no suspended rule

	compactionHold atomic.Pointer[Hold] // as of the last round of maintenance; nil = no queue holds compaction back

	commits   Commits
	state     state
	producers producers
	timer     timer
	due       dueBatches
	ids       messageIDs
	retention retention

	transactions transactions
	coordinator  coordinatorState
	leaderAcks   leaderAcks

	appendedBytes atomic.Uint64 // since the partition was opened
	checkpointed  atomic.Uint64 // appendedBytes when a checkpoint was last saved or requested
	flow          *metrics.Flow
	fired         firedFrames
	intake        intake
}

// scope is what the parts of a partition know about it. It is immutable.
type scope struct {
	rt     *Runtime
	topic  Topic
	number uint32
	memory *budget.Account // the partition's part of Runtime.Memory; closed when it is retired
}

// Handle is embedded in broker.Partition. It has no exported field or method, so it adds nothing to the public API.
type Handle struct{ core *Partition }

// HandleOf returns the Handle through which Core reaches p.
func HandleOf(p *Partition) Handle { return Handle{p} }

func (h *Handle) unwrap() *Partition { return h.core }

// Core returns the Partition of a *broker.Partition. The compiler reduces the call to one load.
func Core(p interface{ unwrap() *Partition }) *Partition { return p.unwrap() }

// New returns partition n of t, not yet opened. Owner epochs of its groups start above ownerEpoch.
func New(rt *Runtime, t Topic, n, ownerEpoch uint32) *Partition {
	p := &Partition{scope: scope{rt, t, n, rt.Memory.Open(t.ID(), t.Name())}, flow: new(metrics.Flow), saving: newLongLock()}
	p.retention = retention{part: p, turn: newLongLock()}
	p.ids.scope, p.transactions.scope = &p.scope, &p.scope
	p.state.cron.part = p
	p.resetPriorities()
	p.producers.table.Limit = protocol.MaxProducers
	p.producers.table.Keeps = p.producers.tracker.state.Has
	p.producers.memory, p.producers.tracker.memory, p.commits.memory = p.memory, p.memory, p.memory
	p.state.due.Store(math.MaxInt64)
	p.state.outcomes, p.state.meters = &rt.Counts.Outcomes, rt.Meters
	p.commits.Init(&groupLog{Partition: p}, rt.Offsets.Partition(t.ID(), n), &rt.Counts.Commits, &rt.Counts.CommitRecords)
	p.commits.rt, p.commits.opened = rt, rt.Clock.Steady()
	p.commits.Spend(ownerEpoch)
	return p
}

// Open serves a standalone partition from log, which was opened with LogOptions(s). The partition owns the log from
// then on, and closes it on an error.
func (p *Partition) Open(log *storage.Log, s *catalog.Settings) error {
	p.visibleWhenDurable.Store(s.Durable())
	p.log, p.writer = log, standalone{log}
	if err := p.restore(log); err != nil {
		p.log, p.refused = nil, err
		p.commits.Drop()
		p.memory.Close()
		return errors.Join(err, log.Close())
	}
	return nil
}

// Refuse records why a partition that was not opened is not served.
func (p *Partition) Refuse(why error) { p.refused = why }

// Log returns the log, for reading; nil if the partition was never opened.
func (p *Partition) Log() *storage.Log { return p.log }

// LogOptions returns the options of a standalone log, with the callbacks of this partition.
func (p *Partition) LogOptions(s *catalog.Settings) storage.LogOptions {
	return storage.LogOptions{SegmentBytes: seam.RollBytes(s), SegmentAge: s.SegmentAge, Durable: s.Durable(), HasQueues: p.topic.HasSubscriptions,
		Archive: s.Archive, ArchiveAge: s.ArchiveRetention, ArchiveBytes: s.ArchiveBytes, OnDurable: p.onDurable, OnFail: p.onFail}
}

// SetSettings applies changed settings, which the topic has already published.
func (p *Partition) SetSettings(s *catalog.Settings) {
	if p.log == nil {
		return
	}
	outdated := !p.compacts() || p.thinning.Load() // a thinning has chosen its messages by the earlier settings
	if p.term != nil {                             // the cluster sets the log's options
		p.applyReplicaAck()
		if outdated {
			p.compaction.interrupt()
		}
		return
	}
	p.log.SetOptions(p.LogOptions(s))
	p.visibleWhenDurable.Store(s.Durable())
	p.tail.Wake(^uint64(0)) // the visible end may have jumped
	if outdated {
		p.rt.compactor.drop(p)
	}
}

// onDurable runs with no lock held, after the commit index advanced or the log failed.
func (p *Partition) onDurable(end storage.End) {
	if p.failed.Load() != nil {
		p.durable.Wake(^uint64(0))
		p.tail.Wake(^uint64(0))
		return
	}
	p.durable.Wake(end.Index)
	if p.visibleWhenDurable.Load() {
		p.tail.Wake(^uint64(0))
	}
}

// onFail runs once when the disk fails. The log's locks are held and woken waiters may append, so waking is left to
// onDurable.
func (p *Partition) onFail(err error) {
	err = p.at(err)
	p.failed.Store(&err)
	p.rt.OnFail(err)
}

// at adds the topic and partition to err.
func (p *Partition) at(err error) error {
	if gone := p.gone.Load(); gone != nil && errors.Is(err, storage.ErrClosed) {
		err = *gone
	}
	if p.term != nil {
		if outside, ok := errors.AsType[*storage.RangeError](err); ok { // a replica's own epoch says nothing about the partition
			outside.Epoch = p.term.epoch
			outside.Lost = outside.Offset > outside.End && outside.Epoch > 0
		}
		if errors.Is(err, storage.ErrFailed) { // the replica stops, and the client asks the next leader
			err = fmt.Errorf("%w: %w", seam.ErrDeposed, err)
		}
	}
	return &code.PlaceError{Topic: p.topic.Name(), Partition: int(p.number), Err: err}
}

// unavailable returns why there is no log.
func (p *Partition) unavailable() error { return p.at(p.refused) }

// ready returns the log, or why the partition is not served.
func (p *Partition) ready() (*storage.Log, error) {
	if p.log == nil {
		return nil, p.unavailable()
	}
	if gone := p.gone.Load(); gone != nil {
		return nil, p.at(*gone)
	}
	return p.log, nil
}

// Number is the partition's number in its topic, from 0.
func (p *Partition) Number() uint32 { return p.number }

// Gone returns why the partition was retired, or nil.
func (p *Partition) Gone() error {
	if gone := p.gone.Load(); gone != nil {
		return p.at(*gone)
	}
	return nil
}

// Start is the first offset that is kept.
func (p *Partition) Start() uint64 {
	if p.log == nil {
		return 0
	}
	return max(p.log.Start(), p.hidden.Load())
}

// Visible is the end of what can be read. Readers of committed messages stop at Stable.
func (p *Partition) Visible() storage.End {
	if p.log == nil {
		return storage.End{}
	}
	return p.log.Visible()
}

// Epoch rises whenever the log has lost a suffix.
func (p *Partition) Epoch() uint32 {
	if p.log == nil {
		return 0
	}
	if p.term != nil {
		return p.term.epoch
	}
	return p.log.Epoch()
}

// DurableIndex returns the commit index and, if it will not advance any more, why.
func (p *Partition) DurableIndex() (uint64, error) {
	if p.log == nil {
		return 0, p.unavailable()
	}
	index, closed := p.writer.Committed()
	if closed != nil || p.term != nil && p.gone.Load() != nil {
		return index, p.at(seam.ErrDeposed)
	}
	if failed := p.failed.Load(); failed != nil {
		return index, *failed
	}
	return index, p.Gone()
}

// AwaitDurable parks w until the commit index reaches index, unless it has or never will.
func (p *Partition) AwaitDurable(w *wait.Waiter, index uint64) (parked bool, err error) {
	ok, err := p.durable.Park(w, index)
	if !ok || err != nil {
		return false, err
	}
	if now, err := p.DurableIndex(); now >= index || err != nil {
		return !p.durable.Leave(w), nil // if Leave fails, w is being woken
	}
	return true, nil
}

// AwaitVisible parks w until the visible end or the stable offset passes seen, unless it has or never will.
func (p *Partition) AwaitVisible(w *wait.Waiter, seen storage.End) (parked bool, err error) {
	ok, err := p.tail.Park(w, 0)
	if !ok || err != nil {
		return false, err
	}
	if now := p.Stable(); now.Index > seen.Index || now.Offset > seen.Offset || p.gone.Load() != nil {
		return !p.tail.Leave(w), nil
	}
	return true, nil
}

// LeaveVisible undoes AwaitVisible. True means that Wake will not be called.
func (p *Partition) LeaveVisible(w *wait.Waiter) bool { return p.tail.Leave(w) }

// LeaveDurable undoes AwaitDurable. True means that Wake will not be called.
func (p *Partition) LeaveDurable(w *wait.Waiter) bool { return p.durable.Leave(w) }

// Waiters is the number of parked waiters.
func (p *Partition) Waiters() int { return p.tail.Len() + p.durable.Len() }

// Info describes the partition.
func (p *Partition) Info() protocol.PartitionInfo {
	if errors.Is(p.Unavailable(), protocol.NotLeader) {
		return protocol.PartitionInfo{}
	}
	if p.log == nil {
		return protocol.PartitionInfo{State: protocol.PartitionFailed}
	}
	state, _ := p.log.State()
	if errors.Is(p.Gone(), code.ErrUnavailable) {
		state = protocol.PartitionFailed
	}
	size, segments := p.log.Size()
	durable := p.log.Durable().Offset
	if p.term != nil {
		durable = p.log.Visible().Offset
	}
	return protocol.PartitionInfo{State: state, Epoch: p.Epoch(), Start: p.Start(), End: p.log.Visible().Offset,
		Durable: durable, Bytes: uint64(size), Segments: uint32(segments), Newest: uint64(p.log.Newest())}
}

// Retire makes every further request fail with why, and wakes all waiters.
func (p *Partition) Retire(why error) {
	p.Reject(why)
	p.memory.Close()
	p.rt.Maintenance.Forget(p.place())
	p.endConsumers()
	p.tail.End()
	p.durable.End()
}

// endConsumers wakes all waiting consumers.
func (p *Partition) endConsumers() {
	for _, q := range p.state.list() {
		q.waiting.End()
	}
}

// Close flushes a standalone partition, saves a checkpoint and closes the log. Pending acknowledgements complete
// before the partition is retired. A replicated partition resigns.
func (p *Partition) Close(why error) error {
	if p.log == nil {
		p.Retire(why)
		return nil
	}
	if p.term != nil {
		p.Reject(why)
		p.Resign()
		return nil
	}
	p.compaction.End()
	var err error
	if why != code.ErrDeleted && !p.mayLackRecords() {
		err = p.SaveCheckpoint(p.dirty())
	}
	err = errors.Join(err, p.log.Close())
	p.Retire(why)
	if why == code.ErrDeleted {
		p.commits.Drop()
	}
	if err == nil || errors.Is(err, storage.ErrFailed) || errors.Is(p.Gone(), code.ErrUnavailable) { // a failure was reported when it happened
		return nil
	}
	return p.at(err)
}

// WaitDurable returns when index is committed.
func (p *Partition) WaitDurable(ctx context.Context, index uint64) error {
	ctx, cancel := p.commitContext(ctx)
	defer cancel()
	woken := make(chan struct{}, 1)
	w := &wait.Waiter{Wake: func() { woken <- struct{}{} }}
	for {
		now, err := p.DurableIndex()
		if now >= index {
			return nil
		}
		if err != nil {
			return err
		}
		parked, err := p.AwaitDurable(w, index)
		if err != nil {
			return err
		}
		if !parked {
			continue
		}
		select {
		case <-woken:
		case <-ctx.Done():
			p.LeaveDurable(w)
			return p.at(errors.Join(protocol.UnknownOutcome, ctx.Err()))
		}
	}
}

// Unavailable returns why the partition is not served, or nil.
func (p *Partition) Unavailable() error {
	_, err := p.ready()
	return err
}

// Reject makes new requests fail with why, ahead of Close.
func (p *Partition) Reject(why error) {
	p.gone.CompareAndSwap(nil, &why)
	p.rt.scheduler.arm(p) // a distant timer would keep the partition in memory
}

// Failed reports whether err, from background work on the partition, is worth reporting. It is not once the
// partition is being closed or handed over.
func (p *Partition) Failed(err error) bool { return err != nil && p.gone.Load() == nil && !p.leaving() }

// ContinueFlow makes an unopened partition continue the counters of its predecessor on this node, so that a topic's
// totals do not fall when leadership moves.
func (p *Partition) ContinueFlow(from *Partition) { p.flow = from.flow }
