package partition

import (
	"context"
	"math"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/internal/base/sleep"
	"github.com/millrace-mq/millrace/internal/base/wakeup"
	"github.com/millrace-mq/millrace/internal/broker/health"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// compactor compacts partitions one at a time, in the order in which maintenance or TOPIC_COMPACT requested it.
type compactor struct {
	mu   sync.Mutex
	list []*Partition // guarded by mu; no duplicates

	turn sync.Mutex    // held during a compaction
	wake chan struct{} // capacity 1: list changed
}

func newCompactor() *compactor { return &compactor{wake: make(chan struct{}, 1)} }

// want queues p unless it is queued. With again, a running compaction of p is followed by another.
func (c *compactor) want(p *Partition, again bool) {
	if !p.compaction.Queue(again) {
		return
	}
	c.mu.Lock()
	c.list = append(c.list, p)
	c.mu.Unlock()
	wakeup.Send(c.wake)
}

// next removes and returns the first queued partition, or nil.
func (c *compactor) next() (p *Partition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.list) > 0 {
		p, c.list[0] = c.list[0], nil
		c.list = c.list[1:]
	}
	return p
}

// drop unqueues p and cancels its compaction. The topic has already published the settings that end it.
func (c *compactor) drop(p *Partition) {
	c.mu.Lock()
	c.list = slices.DeleteFunc(c.list, func(o *Partition) bool { return o == p })
	c.mu.Unlock()
	p.compaction.Drop()
}

// RunCompactor calls Compact whenever a partition is queued, until ctx ends.
func (rt *Runtime) RunCompactor(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-rt.compactor.wake:
		}
		rt.Compact(ctx)
	}
}

// Compact compacts every queued partition.
func (rt *Runtime) Compact(ctx context.Context) {
	rt.compactor.turn.Lock()
	defer rt.compactor.turn.Unlock()
	for ctx.Err() == nil {
		p := rt.compactor.next()
		if p == nil {
			return
		}
		p.compact(ctx)
	}
}

// compact runs one compaction and reports its result.
func (p *Partition) compact(ctx context.Context) {
	rt := p.rt
	run, wanted := p.compactLog, p.served.Compacts
	if !p.served.Compacts() {
		run = p.thinLog
		wanted = func() bool { return p.Held() != nil && p.thins(p.topic.Settings()) }
		if p.log != nil && p.tracker.PurgeDue(p.topic.Settings()) {
			run, wanted = p.purgeAborted, p.tracker.TooManyAborted
		}
		p.thinning.Store(true) // before Begin, so that either it or SetSettings notices a change
		defer p.thinning.Store(false)
	}
	ctx, ok := p.compaction.Begin(ctx, wanted)
	if !ok {
		return
	}
	began := rt.Now()
	r, err := run(ctx)
	p.forgetRemoved()
	ended := ctx.Err() != nil // cancelled by End, Hold or Drop
	rt.Meters.Compacted(r.Read, r.After, rt.Now()-began)
	rt.Counts.CompactedRecords.Add(uint64(r.Records))
	if p.compaction.Ended(r, err) {
		rt.compactor.want(p, false)
	}
	if !ended {
		err = p.served.Attempted(health.Compaction, err)
	}
	switch {
	case err == nil:
		rt.Counts.Compactions.Add(1)
	case !ended && p.Failed(err):
		rt.Counts.CompactionErrors.Add(1)
		rt.Log.Warn("cannot compact a partition now", "error", p.served.At(err))
	}
	if r.Damaged > 0 {
		rt.Log.Error("damaged segments are not compacted", "topic", p.topic.Name(), "partition", p.number)
	}
	if r.Rewritten > 0 {
		p.served.Replication().FilesChanged()
		p.forgetSweeps()
		rt.Log.Info("compacted", "topic", p.topic.Name(), "partition", p.number, "segments", r.Rewritten, "records", r.Records,
			"bytes_before", r.Before, "bytes_after", r.After)
	}
}

// compactLog compacts the sealed segments before laggedPin.
func (p *Partition) compactLog(ctx context.Context) (r storage.CompactReport, err error) {
	log, err := p.served.Ready()
	if err != nil {
		return r, err
	}
	if _, err := log.State(); err != nil {
		return r, err
	}
	if p.sealWanted.Swap(false) {
		if err := p.served.Seal(); err != nil {
			return r, err
		}
	}
	spent, err := p.spent(log)
	if err == nil {
		err = p.checkpoints.AdvanceBoth(true, spent.Upto)
	}
	if err != nil {
		return r, err
	}
	if p.lockState().saved.Older < spent.Upto { // a stateless partition has no checkpoint
		spent.Upto = 0
	}
	p.unlockState()
	pin, err := p.laggedPin(log)
	if err == nil { // the acks of messages must be committed before the messages are removed
		err = p.served.Flush(ctx)
	}
	if err == nil && p.Replicated() {
		err = p.served.AwaitFollowers(ctx)
	}
	if err != nil {
		return r, err
	}
	if held := p.served.Replication().Replicated(); held < pin { // a follower that lags would need a snapshot
		pin = held + 1
	}
	rate := max(0, p.rt.CompactRate())
	return log.Compact(ctx, storage.CompactOptions{DeleteRetention: max(p.topic.Settings().DeleteRetention, 1), Pin: pin, Rate: rate, Wait: sleep.For, Spent: spent.Record,
		Aborted: p.tracker.Aborted, MapBytes: p.rt.compactionMapBytes()})
}

// spent identifies the control records that are obsolete once both checkpoints cover the current end of the log.
func (p *Partition) spent(log *storage.Log) (*Spent, error) {
	st, err := p.openState(log)
	if err != nil {
		return nil, err
	}
	s := &Spent{Upto: log.Written().Index, Newest: st.newest, Live: make(map[uint32]bool), Group: p.groups.Newest, cron: st.cron.Table.Needed()}
	s.pending, s.aborted = st.transactions.Outbox.Serials(), p.tracker.Aborted
	for g := range st.queues {
		s.Live[g] = true
	}
	delayed := st.delays.AppendSnapshot(nil)
	p.unlockState()
	slices.Sort(s.cron)
	return s, s.Waiting(delayed)
}

// dirtyEnough reports whether a compaction is due.
func (p *Partition) dirtyEnough(log *storage.Log, s *catalog.Settings, overdue bool) bool {
	pin, err := p.laggedPin(log)
	if err != nil {
		return false // the damage is reported when the message is delivered
	}
	return p.dueBefore(log, s, overdue, pin)
}

// dueBefore reports whether the segments before pin need a compaction.
func (p *Partition) dueBefore(log *storage.Log, s *catalog.Settings, overdue bool, pin uint64) bool {
	dirty, sealed := log.Dirty(pin)
	return dirty > 0 && (overdue || dirty >= sealed/100*s.MinDirty) || p.tombstonesDue(log, s, pin)
}

// tombstonesDue reports whether a segment before pin has tombstones that have outlived delete_retention.
func (p *Partition) tombstonesDue(log *storage.Log, s *catalog.Settings, pin uint64) bool {
	return log.Ripe(p.rt.Now(), max(s.DeleteRetention, 1), pin)
}

// Cleanup describes the partition and its last compaction.
func (p *Partition) Cleanup() protocol.CleanupItem {
	it := protocol.CleanupItem{Partition: p.number}
	log, err := p.served.Ready()
	if err != nil {
		it.Status = code.CodeOf(err).Code
		return it
	}
	size, _ := log.Size()
	dirty, sealed := log.Dirty(^uint64(0))
	it.Start, it.Bytes, it.Dirty, it.Sealed = p.Start(), uint64(size), uint64(dirty), uint64(sealed)
	state, runs, report, err := p.compaction.Last()
	it.State, it.Runs = state, runs
	it.Records, it.Freed = uint64(report.Records), uint64(max(0, report.Before-report.After))
	if err != nil {
		it.Status = code.CodeOf(err).Code
	}
	return it
}

// CompactSoon queues a compaction that first seals the active segment.
func (p *Partition) CompactSoon() error {
	if _, err := p.served.Ready(); err != nil {
		return err
	}
	if !p.served.Compacts() {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "topic " + p.topic.Name() + " has cleanup = " + p.topic.Settings().Cleanup.String(),
			Setting: "cleanup", Hint: "set cleanup to compact, or to compact,delete"}
	}
	p.sealWanted.Store(true)
	p.rt.compactor.want(p, true)
	return nil
}

// HoldCompaction cancels a running compaction and keeps others from starting until release is called.
func (p *Partition) HoldCompaction() (release func()) {
	p.compaction.Hold()
	return func() {
		if p.compaction.Release() {
			p.rt.compactor.want(p, false)
		}
	}
}

// compactPin is the first index that compaction must leave alone. Unsettled messages stay so that queue counts remain
// exact, except those of share groups. Messages after the older checkpoint stay because recovery rebuilds the producer
// table from them. So does everything from the oldest open transaction on. Delayed messages are control records, which
// Spent protects.
//
//	                 older checkpoint        floor of the slowest queue
//	log  ┌──────────────────┴───────────────────────┴──────────────────▶
//	     └─ may be compacted ┘
//
// Errors: the frame of a queue's oldest message is damaged.
func (p *Partition) compactPin(log *storage.Log) (uint64, error) {
	st := p.lockState()
	defer p.unlockState()
	if st.broken != nil {
		return 0, st.broken
	}
	pin, _ := p.tracker.Pin()
	if !st.Stateless(true) {
		pin = min(pin, st.saved.Older+1)
	}
	if len(st.queues) == 0 {
		return pin, nil
	}
	floor := uint64(math.MaxUint64)
	for _, q := range st.queues {
		if q.holdsCompaction() {
			floor = min(floor, max(q.neededFloor(), log.Start()))
		}
	}
	index, _, err := p.placeOf(log, floor)
	return min(pin, index), err
}
