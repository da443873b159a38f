package broker

import (
	"context"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/broker/partition/producers/dedupe"
	"github.com/millrace-mq/millrace/broker/partition/reading"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/offset"
)

// Partition is one log of a topic, with its queues, delayed messages and committed offsets.
//
// Ownership: safe for concurrent use. The broker opens and closes it. In a cluster it serves one term of leadership
// and refuses with protocol.NotLeader afterwards; Topic.Partition returns its successor.
type Partition struct {
	topic      *Topic
	number     uint32
	dir        string // below the data directory
	core       *partition.Core
	coreHandle // of core

	reserve *budget.Account // in a cluster: memory for the state that another node holds; nil unless it is a placeholder

	checkedIndex atomic.Uint64 // the visible index when the directory was last checked
	unreconciled atomic.Bool   // its queues may differ from the metadata, or from a standalone topic's table
}

type (
	// Waiter is woken when an end of a partition moves.
	Waiter = wait.Waiter
	// Receipt is the result of appending one run: the Index that must be durable for it, its Parts if some were
	// duplicates, or the Err for which nothing was appended.
	Receipt = partition.Receipt
	// Part is a range of batches of a run that were appended together.
	Part = dedupe.Part
	// Stretch is the range of a partition that a reader reads. Its methods are those of Partition: Start, Resolve,
	// ResolveStop and Seek.
	Stretch = reading.Stretch
	// Consumer is one connection's share of a subscription in one partition. It leases messages with Lease, settles
	// them with Settle, and ends with Close.
	Consumer = partition.Consumer
	// ConsumerOptions identify a consumer.
	ConsumerOptions = partition.ConsumerOptions
	// Committer receives the results of StartCommit.
	Committer = commits.Committer
	// Claim is a reader's registration for a group under an owner epoch. Release ends it.
	Claim = commits.Claim

	coreHandle = partition.Handle // an alias, so that the embedded field is not exported
)

// Topic returns the partition's topic.
func (p *Partition) Topic() *Topic { return p.topic }

// Replicated reports whether this node serves the partition as its leader in a cluster.
func (p *Partition) Replicated() bool { return p.core.PartLog().Replicated() }

// Barrier returns when an answer from the partition's memory is safe to send: this node was still the leader after
// the call began, and everything written before it is committed. On a standalone broker it returns at once.
func (p *Partition) Barrier(ctx context.Context) error { return p.core.PartLog().Barrier(ctx) }

// Consume adds a consumer to the subscription that spec names. It waits until a new one has read the older messages, and
// fails with protocol.Throttled if that has taken more than 5 s.
//
// Durability: a subscription that it creates is durable on return. Bounds: 10,000 consumers. Errors:
// protocol.UnknownSubscription, Exists (it has other settings), Quota, BadRequest; those of the log.
func (p *Partition) Consume(ctx context.Context, spec *protocol.SubscriptionSpec, o ConsumerOptions) (*Consumer, protocol.QueueSubscribeReply, error) {
	if err := p.core.PartLog().Unavailable(); err != nil {
		return nil, protocol.QueueSubscribeReply{}, err
	}
	s, created, err := p.topic.subscribe(ctx, spec, o.Create)
	if err != nil {
		return nil, protocol.QueueSubscribeReply{}, err
	}
	if p.unreconciled.Load() { // the queue may be missing
		p.topic.subs.mu.Lock()
		err = p.reconcile(false)
		p.topic.subs.mu.Unlock()
		if err != nil {
			return nil, protocol.QueueSubscribeReply{}, err
		}
	}
	c, reply, err := p.core.Consume(ctx, s.generation, spec, o)
	reply.Created = created && err == nil
	return c, reply, err
}

// Number is the partition's number in its topic, from 0.
func (p *Partition) Number() uint32 { return p.number }

// Gone returns why the partition is no longer served (it was deleted or closed, or has another leader), or nil.
func (p *Partition) Gone() error { return p.core.PartLog().Gone() }

// Unavailable returns why the partition cannot be used, or nil.
func (p *Partition) Unavailable() error { return p.core.PartLog().Unavailable() }

// Trouble returns why the partition accepts no appends, or nil.
func (p *Partition) Trouble() error { return p.core.PartLog().Trouble() }

// Unwritable returns why the partition accepts no appends until an operator acts: it is not served, its log is
// read-only, or its disk failed. A full disk does not count.
func (p *Partition) Unwritable() error { return p.core.PartLog().Unwritable() }

// Damaged is the number of known damaged ranges in the log.
func (p *Partition) Damaged() int { return p.core.PartLog().Damaged() }

// Info describes the partition.
func (p *Partition) Info() protocol.PartitionInfo { return p.core.PartLog().Info() }

// Flow counts what passed through the partition since it was opened.
func (p *Partition) Flow() *metrics.Flow { return p.core.Flow() }

// Start is the first offset that is kept.
func (p *Partition) Start() uint64 { return p.core.PartLog().Start() }

// Visible is the end that consumers see.
func (p *Partition) Visible() storage.End { return p.core.PartLog().Visible() }

// Epoch rises whenever the log has lost a suffix.
func (p *Partition) Epoch() uint32 { return p.core.PartLog().Epoch() }

// Append appends verified runs, all or none, sets each entry's Base and wakes readers. If batches have producer
// fields or a schema it behaves like AppendOnce and returns the first refusal.
//
// Durability: written to the kernel on return. With sync the flush starts now; AwaitDurable(end.Index) reports its
// end. Ownership: the runs are stamped in place and not kept. Bounds: no allocation. Errors: those of the log;
// nothing was appended.
func (p *Partition) Append(entries []storage.Entry, sync bool) (storage.End, error) {
	return p.core.Append(entries, sync)
}

// AppendOnce is Append with a receipt for each run. It skips the batches that an idempotent producer has already
// appended, and refuses a run that is out of sequence without affecting the others. A batch uses up its sequence
// number only if it is appended. The caller wakes readers with WakeTail.
//
// Bounds: allocates only for runs that are refused or partly duplicates. Errors, in the receipts: those of Append;
// protocol.OutOfSequence, Fenced, BadRequest, Quota.
func (p *Partition) AppendOnce(entries []storage.Entry, sync bool, receipts []Receipt) []Receipt {
	return p.core.AppendOnce(entries, sync, receipts)
}

// StageOnce is AppendOnce for a caller that appends to many partitions, or beside many other callers, before it
// acknowledges anything: small appends wait in memory, and WriteStaged writes those of all partitions at once.
//
// Durability: the runs can be lost with the process until WriteStaged has returned nil.
func (p *Partition) StageOnce(entries []storage.Entry, sync bool, receipts []Receipt) []Receipt {
	return p.core.StageOnce(entries, sync, receipts)
}

// WriteStaged returns nil when the kernel has everything that was appended to the partition before the call.
//
// Errors: storage.ErrFailed; whether the staged runs were stored is then unknown.
func (p *Partition) WriteStaged() error { return p.core.WriteStaged() }

// WakeTail wakes the readers of a partition whose records are visible when written. With serve, which requires
// that the caller holds no lock, a single waiting reader is served on the caller's goroutine.
func (p *Partition) WakeTail(serve bool) { p.core.PartLog().WakeTail(serve) }

// InitProducer starts a new epoch of a producer; batches of older epochs are refused from then on. The claim orders
// competing callers: the holder of the latest one may repeat the call and gets the same epoch.
//
// Durability: durable when it returns nil. Errors: protocol.Fenced if a later claim, or without a claim any other
// caller, has started an epoch; protocol.Quota if no epoch is left; those of the log and ctx.
func (p *Partition) InitProducer(ctx context.Context, m protocol.ProducerInit) (epoch uint16, err error) {
	return p.core.Producers().Init(ctx, m)
}

// DurableIndex is the index up to which the log is durable; on a cluster, committed. An error says why it will not
// advance any more; the index is valid even then.
func (p *Partition) DurableIndex() (uint64, error) { return p.core.PartLog().DurableIndex() }

// AwaitDurable parks w until DurableIndex reaches index. It does not park w if that has happened or never will.
func (p *Partition) AwaitDurable(w *Waiter, index uint64) (parked bool, err error) {
	return p.core.PartLog().AwaitDurable(w, index)
}

// AwaitVisible parks w until the visible end passes seen. It does not park w if that has happened or never will.
func (p *Partition) AwaitVisible(w *Waiter, seen storage.End) (parked bool, err error) {
	return p.core.AwaitVisible(w, seen)
}

// LeaveDurable undoes AwaitDurable. True means that Wake will not be called.
func (p *Partition) LeaveDurable(w *Waiter) bool { return p.core.PartLog().LeaveDurable(w) }

// LeaveVisible undoes AwaitVisible. True means that Wake will not be called.
func (p *Partition) LeaveVisible(w *Waiter) bool { return p.core.PartLog().LeaveVisible(w) }

// Waiters is the number of parked waiters.
func (p *Partition) Waiters() int { return p.core.PartLog().Waiters() }

// Stretch returns the range that a reader reads: the log, or with history the archive and the log.
func (p *Partition) Stretch(history bool) Stretch { return p.core.Reader().Stretch(history) }

// Resolve turns a position into an offset.
//
// Errors: *storage.RangeError for an offset before the start or after the visible end.
func (p *Partition) Resolve(pos protocol.Position) (uint64, error) {
	return p.core.Reader().Stretch(false).Resolve(pos)
}

// ResolveStop is Resolve for the position where a reader stops, which may lie outside the log.
func (p *Partition) ResolveStop(pos protocol.Position) (uint64, error) {
	return p.core.Reader().Stretch(false).ResolveStop(pos)
}

// Seek returns a cursor whose first section holds offset.
//
// Errors: *storage.RangeError, *storage.CorruptError.
func (p *Partition) Seek(offset uint64) (storage.Cursor, error) {
	return p.core.Reader().Stretch(false).Seek(offset)
}

// Next returns the whole frames at c, about size bytes but at least one frame, and advances c. An empty section
// means that nothing is visible there yet.
//
// Ownership: the caller releases the section. Errors: *storage.CorruptError, *storage.RangeError if retention
// overtook the cursor, ErrDeleted, ErrClosed.
func (p *Partition) Next(c *storage.Cursor, stop uint64, size int64) (storage.Section, error) {
	return p.core.Reader().Next(c, stop, size)
}

// Verify checks the frame that holds offset, so that Next reports damage there instead of returning the bytes.
func (p *Partition) Verify(offset uint64) {
	_ = p.core.Reader().Verify(offset) // whatever is wrong, Seek or Next reports it
}

// Sending counts records of [from, to) that are about to be written to a socket. It does not allocate.
func (p *Partition) Sending(from, to, records uint64, bytes int64) {
	p.core.Sending(from, to, records, bytes)
}

// Trace reports what happened to messages.
//
// Bounds: protocol.MaxTraceEvents events. Errors: *storage.RangeError, *storage.CorruptError,
// protocol.OffsetOutOfRange for an unknown ticket, protocol.BadRequest, those of ctx.
func (p *Partition) Trace(ctx context.Context, m *protocol.Trace) (protocol.TraceReply, error) {
	return p.core.Trace(ctx, m)
}

// Schedule is ScheduleOnce with the receipt unpacked.
func (p *Partition) Schedule(run protocol.Run, sync bool) (ticket uint64, end storage.End, err error) {
	return p.core.Schedule(run, sync)
}

// ScheduleOnce stores a run of delayed batches, all or none, skipping duplicates as AppendOnce does. The entry's
// Base is the ticket (scheduled message ID) of the first batch; the others follow consecutively.
//
// Durability: as for Append. Bounds: 2,000,000 waiting batches per partition, each for at most protocol.MaxDelay.
// Errors, in the receipt: protocol.BadRequest, TooLarge, Quota, NoDestination; those of AppendOnce.
func (p *Partition) ScheduleOnce(e *storage.Entry, sync bool) Receipt {
	return p.core.ScheduleOnce(e, sync)
}

// CancelScheduled cancels a delayed batch. True means that it will never fire; false that it has fired, is firing,
// was cancelled or never existed.
//
// Durability: durable when it returns true. Errors: those of the log; the batch is unchanged.
func (p *Partition) CancelScheduled(ctx context.Context, index uint64) (bool, error) {
	return p.core.Delays().Cancel(ctx, index)
}

// MoveScheduled changes when a delayed batch is due, in ns since 1970; a past time means now. It returns false if
// the batch is no longer waiting.
//
// Durability: durable when it returns true. Errors: protocol.TooLarge beyond protocol.MaxDelay; those of the log.
func (p *Partition) MoveScheduled(ctx context.Context, index uint64, due int64) (bool, error) {
	return p.core.Delays().Move(ctx, index, due)
}

// Scheduled summarizes the delayed batches and lists one page of them.
func (p *Partition) Scheduled(m *protocol.ScheduleList) (protocol.ScheduleListReply, error) {
	return p.core.Delays().List(m)
}

// Peek lists a subscription's unsettled messages. It changes nothing, except that it records expiries.
//
// Errors: protocol.UnknownSubscription.
func (p *Partition) Peek(m *protocol.Peek) (protocol.PeekReply, error) { return p.core.Peek(m) }

// EachQueue calls f with each subscription's counts and the append time of its oldest ready message, in ns since
// 1970 (0 if there is none, and for dead letters). Expiries that were not yet noticed count as ready. delayed is
// the number of delayed batches. While the queues are locked it calls wait, which pauses briefly or returns false
// to give up; ok is false then.
func (p *Partition) EachQueue(wait func() bool, f func(subscription string, c protocol.QueueCounts, oldest int64)) (delayed int, ok bool) {
	return p.core.EachQueue(wait, f)
}

// Committed returns the next offset that group wants to read; ok is false if it never committed.
func (p *Partition) Committed(group string) (at uint64, ok bool) {
	return p.core.Groups().Committed(group)
}

// GroupState returns a group's position and owner in the partition. group must satisfy protocol.ValidGroup.
func (p *Partition) GroupState(group string) offset.State { return p.core.Groups().State(group) }

// GroupEpoch is a group's newest owner epoch or, if it has none, the epoch that its first owner must exceed.
func (p *Partition) GroupEpoch(group string) uint32 { return p.core.Groups().Epoch(group) }

// GroupLag measures how far a committed offset is from the end, in records and in time.
//
// Errors: those of Unavailable.
func (p *Partition) GroupLag(committed uint64) (commits.Lag, error) {
	return p.core.Groups().Lag(committed)
}

// EachGroup is Topic.EachGroup for the groups that committed in this partition.
func (p *Partition) EachGroup(f func(group string, lag uint64, since int64)) {
	p.core.Groups().EachGroup(f)
}

// Knows reports whether a group has committed in or owned the partition.
func (p *Partition) Knows(group string) bool { return p.core.Groups().Knows(group) }

// Commit is StartCommit for a group without an owner, and waits for the result or the end of ctx.
func (p *Partition) Commit(ctx context.Context, group string, offset uint64) error {
	return p.core.Groups().Commit(ctx, group, offset)
}

// StartCommit stores the next offset that a group wants to read, under an owner epoch.
//
// Durability: durable when Committed is called with nil. Bounds: 10,000 groups; no allocation for a known group.
// Errors, passed to Committed: protocol.Fenced unless the epoch is the newest (0 without an owner),
// ErrCommitBeyondEnd, protocol.Quota, those of the log.
func (p *Partition) StartCommit(g protocol.GroupOffset, to Committer, item int) {
	p.core.Groups().StartCommit(g, commits.AnyOffset, to, item)
}

// StartMonotonicCommit is StartCommit, except that an offset below the group's position leaves the position as it is.
func (p *Partition) StartMonotonicCommit(g protocol.GroupOffset, to Committer, item int) {
	p.core.Groups().StartCommit(g, commits.Monotonic, to, item)
}

// Claim registers a reader for a group under an owner epoch. fence is called when the owner changes, with no lock
// held and possibly before Claim returns; it must not block.
//
// Errors: protocol.Fenced unless epoch is the newest (0 without an owner); those of Unavailable.
func (p *Partition) Claim(group string, epoch uint32, fence func(error)) (*Claim, error) {
	return p.core.Groups().Claim(group, epoch, fence)
}

// Own appends an OWNER record, which fences the readers and commits of the group's other epochs.
//
// Durability: that of index. Errors: protocol.Fenced, with the newest epoch, unless the record is newer or repeats
// the newest; protocol.Quota; those of the log.
func (p *Partition) Own(r *protocol.OwnerRecord) (index uint64, err error) {
	index, _, err = p.core.Groups().Reposition(r, nil)
	return index, err
}

// OwnFrom is Own, and sets the group's position in the same append.
func (p *Partition) OwnFrom(r *protocol.OwnerRecord, to uint64) (index uint64, err error) {
	index, _, err = p.core.Groups().Reposition(r, &to)
	return index, err
}

// Owners lists the groups in which a member owns the partition.
func (p *Partition) Owners() []protocol.OwnerRecord { return p.core.Groups().Owners() }

// Held reports what keeps retention from removing segments, or nil.
func (p *Partition) Held() *protocol.PartitionHold { return p.core.Held() }

// Cleanup describes the partition's size and its last compaction.
func (p *Partition) Cleanup() protocol.CleanupItem { return p.core.Compaction().Cleanup() }

// CompactSoon queues a compaction that covers everything written before the call.
//
// Errors: protocol.BadRequest if the topic's cleanup policy lacks compact; those of Unavailable.
func (p *Partition) CompactSoon() error { return p.core.Compaction().Soon() }

// Trim removes the messages before a position, regardless of retention, and reports what it
// removed. Unsettled messages in them count as expired. It stops at a segment whose delayed messages cannot be
// relocated. With look it only reports what it would remove.
//
// Durability: removed messages do not return. Errors: those of Resolve and storage.Log.Trim.
func (p *Partition) Trim(to protocol.Position, look bool) (protocol.CleanupItem, error) {
	return p.core.Retention().Trim(to, binding.Unlimited, retention.ModeOf(look))
}
