package partition

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// expireStep bounds the messages that one step of retention expires in a queue.
	expireStep = 8192
	// expireRound bounds those of one round of maintenance in a partition.
	expireRound = 1 << 18
)

// retention removes the segments that exceed a topic's age or size limit, unless something holds them. Delayed
// messages are relocated. Unsettled messages hold their segments under the interest policy; otherwise they expire, and
// become dead letters first if the subscription asks for that. A subscription with retain holds them against age only,
// and also the jobs that it has ended within the age limit, or whose flows go on.
type retention struct {
	part *Partition
	turn env.LongLock // held during a round
	held atomic.Pointer[Hold]

	// emptyAt is the log's last index when it was found to hold nothing but bookkeeping; 0 = never. Guarded by turn.
	emptyAt uint64
	// lastEnd is the oldest job that the last round has kept for its outcome, which saves reading it again. Guarded by turn.
	lastEnd recentEnd
	flows   retainedFlows
}

// Held reports what keeps retention from removing segments, or nil.
func (p *Partition) Held() *protocol.PartitionHold {
	if h := p.retention.held.Load(); h != nil {
		return &h.PartitionHold
	}
	return nil
}

// enforce removes what nothing holds, releases the holds that it can, and publishes the rest.
//
// Bounds: relocateRound delayed batches, expireRound queue messages.
func (r *retention) enforce(ctx context.Context, log *storage.Log, s *catalog.Settings, age time.Duration, size int64) error {
	r.turn.Lock()
	defer r.turn.Unlock()
	// A removal appends records. If those were removed in turn, an idle partition would write for ever.
	if r.emptyAt != 0 && r.emptyAt == log.Written().Index {
		return nil
	}
	if _, err := r.retain(log, age, size, 0); err != nil { // seals an old active segment
		return err
	}
	r.flows.left = surveyTime
	full := r.part.appender.DiskFull()
	if active, _ := log.SizeAround(^uint64(0)); full && size != 0 && active > max(size, seam.RollBytes(s)) {
		if err := r.part.served.Seal(); err != nil { // so that a segment which exceeds the limit by itself can be removed
			return err
		}
	}
	for stuck, budget := false, expireRound; ; {
		end, over := overdue(log, age, size, full)
		if over == 0 {
			r.hold(nil, 0)
			r.flows.forget()
			return nil
		}
		if r.part.checkpoints.RecoveryPin() <= end.Index {
			if err := r.part.checkpoints.AdvanceBoth(false, 0); err != nil {
				return err
			}
		}
		keep, h, err := r.part.interest(log, s)
		if err != nil {
			return err
		}
		end, retained, err := r.spareRetained(ctx, log, end, age, size, full)
		if err != nil {
			return err
		}
		if open, transaction := r.part.tracker.Pin(); transaction != nil && open <= end.Index {
			if end, err = endBefore(log, open); err != nil {
				return err
			}
			retained = transaction
		}
		limit := min(keep, r.part.checkpoints.Pin(), end.Index+1)
		usual, _ := overdue(log, age, size, false)
		if limit, err = r.part.commitTrim(ctx, end.Offset, limit, false); err != nil {
			return err
		}
		removed, err := r.retain(log, age, size, limit)
		if removed > 0 {
			r.part.rt.Log.Info("retention removed segments", "topic", r.part.topic.Name(), "partition", r.part.number, "segments", removed)
			r.part.trimmed(log, byRetention)
		}
		if removed > 0 && full && log.Start() > usual.Offset && usual.Offset < end.Offset {
			r.part.rt.Log.Warn("disk full: retention removed a segment that was too large for retention_bytes, with the newest messages",
				"topic", r.part.topic.Name(), "partition", r.part.number, "retention_bytes", size, "start", log.Start())
		}
		switch {
		case err != nil:
			return err
		case removed > 0:
			stuck = false
			r.emptyAt = endOfBookkeeping(log)
			continue
		case !stuck:
			stuck = true
			if h, stuck, err = r.releaseHolds(ctx, log, end, keep, h, &budget); err != nil {
				return err
			}
			if !stuck {
				continue
			}
		}
		r.hold(cmp.Or(h, retained), over)
		return nil
	}
}

// endBefore returns the end of the whole segments before an index.
func endBefore(log *storage.Log, index uint64) (storage.End, error) {
	front, err := log.Trim(math.MaxUint64, index, true)
	if front.Index == 0 {
		return storage.End{Offset: log.Start()}, err
	}
	return storage.End{Offset: front.Start, Index: front.Index}, err
}

// endOfBookkeeping returns the last index of a log that holds nothing but a few records of its own bookkeeping. It
// returns 0 if the log holds anything else, or cannot be read.
func endOfBookkeeping(log *storage.Log) uint64 {
	const maxRecords = 64 // bounds the replay
	end := log.Written()
	if hasMessages := log.Start() != end.Offset; hasMessages {
		return 0
	}
	records := 0
	err := log.Replay(0, func(f protocol.Frame) error {
		records++
		op := f.Opcode()
		isBookkeeping := op == protocol.ControlNoop || op == protocol.ControlTrim || op == protocol.ControlConf
		if !isBookkeeping || records > maxRecords {
			return errNotBookkeeping
		}
		return nil
	})
	if err != nil {
		return 0
	}
	return end.Index
}

// errNotBookkeeping ends the replay of endOfBookkeeping early.
var errNotBookkeeping = errors.New("the log holds more than bookkeeping")

// releaseHolds expires or relocates what holds the segments up to end. stuck means that it made no progress.
func (r *retention) releaseHolds(ctx context.Context, log *storage.Log, end storage.End, keep uint64, h *protocol.PartitionHold, budget *int) (held *protocol.PartitionHold, stuck bool, err error) {
	if h != nil && h.Offset >= end.Offset {
		h = nil
	}
	if h != nil && *budget > 0 && ctx.Err() == nil {
		moved, err := r.part.expireForRetention(ctx, log, end.Offset, h.By == protocol.HeldByLetters, budget)
		if moved || err != nil {
			return h, false, err
		}
	}
	moved, delayed, err := r.part.delays.Relocate(ctx, end.Offset, min(keep, r.part.checkpoints.RecoveryPin(), end.Index+1))
	if err != nil {
		err = fmt.Errorf("relocate delayed messages: %w", err)
	}
	if h == nil {
		h = delayed
	}
	return h, !moved, err
}

// hold publishes what holds that many bytes, and logs when the cause changes.
func (r *retention) hold(h *protocol.PartitionHold, bytes int64) {
	if h == nil {
		r.held.Store(nil)
		return
	}
	if rt := r.part.rt; h.By.IsTransaction() {
		rt.transactionHoldUntil.Store(rt.Clock.Steady() + int64(transactionHoldMemory))
	}
	held := r.part.newHold(h, bytes)
	if h.By == protocol.HeldByFlow && !r.flows.open { // it ends by itself
		held.Lasting = false
	}
	old := r.held.Swap(held)
	if old == nil || old.By != h.By || old.Subscription != h.Subscription {
		r.part.rt.Log.Info("retention is blocked", "topic", r.part.topic.Name(), "partition", r.part.number, "held_by", h.By.String(),
			"subscription", h.Subscription, "offset", h.Offset, "bytes", h.Bytes)
	}
}

// retainArchive applies the archive's own retention limits.
func (r *retention) retainArchive(log *storage.Log) error {
	if _, n := log.Archived(); n == 0 {
		return nil
	}
	var removed int
	err := r.part.served.ChangeFiles(func() (changed bool, err error) {
		removed, err = log.RetainArchive()
		return removed > 0, err
	})
	if removed > 0 {
		r.part.rt.Log.Info("archived segments removed", "topic", r.part.topic.Name(), "partition", r.part.number, "segments", removed)
	}
	return err
}

// retain applies the age limit, then the size limit, to the segments before keep, and counts each separately.
func (r *retention) retain(log *storage.Log, age time.Duration, size int64, keep uint64) (removed int, err error) {
	err = r.part.served.ChangeFiles(func() (bool, error) {
		before := log.Dropped()
		removed, err = log.Retain(age, 0, keep)
		after := log.Dropped()
		r.part.rt.Meters.Retain(true, removed, after-before)
		if err != nil || size == 0 {
			return removed > 0, err
		}
		more, err := log.Retain(0, size, keep)
		r.part.rt.Meters.Retain(false, more, log.Dropped()-after)
		removed += more
		return removed > 0, err
	})
	return removed, err
}

// interest is the first index that subscriptions need regardless of age: their oldest unsettled message under the
// interest policy, otherwise the oldest that must still become a dead letter. It is 0 while that message is damaged.
func (p *Partition) interest(log *storage.Log, s *catalog.Settings) (keep uint64, h *protocol.PartitionHold, err error) {
	if s.Policy == protocol.RetainInterest {
		return p.oldestUnsettled(log, protocol.HeldByInterest, func(*queueState) bool { return true })
	}
	return p.oldestUnsettled(log, protocol.HeldByLetters, func(q *queueState) bool { return q.machine.KeepsExpired() })
}

// retains reports whether the queue has the setting retain. state.mu is held.
func (q *queueState) retains() bool { return q.spec.Settings.Get(protocol.SettingRetain) != 0 }

// spareRetained lowers the end of the overdue segments to what the queues with retain have settled more than age ago,
// and returns the hold of an unsettled message or a flow. What exceeds the size limit stays overdue, so that a consumer
// cannot lift an operator's bound.
func (r *retention) spareRetained(ctx context.Context, log *storage.Log, end storage.End, age time.Duration, size int64, full bool) (storage.End, *protocol.PartitionHold, error) {
	keep, h, err := r.part.oldestUnsettled(log, protocol.HeldByInterest, (*queueState).retains)
	if err != nil {
		return end, nil, err
	}
	stop := end.Offset
	if keep > end.Index {
		h = nil
	} else {
		stop = h.Offset
	}
	// This comes second, so that a job which ends meanwhile is found by one of the two.
	stop, err = r.oldestRecentEnd(ctx, log, age, stop)
	if err != nil {
		return end, nil, err
	}
	flows := r.flows.floor(ctx, r.part, log, age, storage.End{Offset: stop, Index: end.Index})
	stop, keep = flows.offset, min(keep, flows.index)
	h = cmp.Or(h, flows.hold) // a queue that is behind is the more urgent cause
	if keep > end.Index && stop == end.Offset {
		return end, nil, nil
	}
	settled, err := log.Trim(stop, keep, true)
	end, _ = overdue(log, 0, size, full)
	if settled.Segments > 0 && settled.Index > end.Index {
		end = storage.End{Offset: settled.Start, Index: settled.Index}
	}
	return end, h, err
}

// oldestUnsettled is interest for the queues that match.
func (p *Partition) oldestUnsettled(log *storage.Log, by protocol.HeldBy, match func(*queueState) bool) (keep uint64, h *protocol.PartitionHold, err error) {
	st, err := p.openState(log)
	if err != nil {
		return 0, nil, err
	}
	defer p.unlockState()
	floor := uint64(math.MaxUint64)
	var slowest *queueState
	for _, q := range st.queues {
		if !match(q) {
			continue
		}
		f := max(q.machine.Floor(), log.Start())
		if by == protocol.HeldByInterest {
			f = max(q.neededFloor(), log.Start())
		}
		if slowest == nil || f < floor || f == floor && q.generation < slowest.generation {
			slowest, floor = q, f
		}
	}
	if slowest == nil || floor >= log.Visible().Offset {
		return math.MaxUint64, nil, nil
	}
	h = &protocol.PartitionHold{By: by, Subscription: slowest.spec.Name, Offset: floor, Consumers: slowest.countConsumers(nil)}
	if floor < slowest.machine.Floor() && floor == slowest.flows.Batches.Oldest() {
		h.By = protocol.HeldByBatch
	}
	var corrupt *storage.CorruptError
	if keep, h.Since, err = p.placeOf(log, floor); errors.As(err, &corrupt) {
		return 0, h, nil
	}
	return keep, h, err
}

// placeOf returns the index and append time (0 if unknown) of the first frame at or after offset. Beyond the visible
// end it returns the next index. state.mu is held.
func (p *Partition) placeOf(log *storage.Log, offset uint64) (index, since uint64, err error) {
	seen := log.Visible()
	if offset >= seen.Offset {
		return seen.Index + 1, 0, nil
	}
	f, err := p.state.reader(log).Offset(offset)
	defer p.state.closeReader()
	var gap *storage.GapError
	switch {
	case errors.As(err, &gap):
		return gap.Index, 0, nil
	case err != nil:
		return 0, 0, err
	}
	return f.Index(), f.Header().Timestamp(), nil
}

// expireForRetention records expiries and writes their dead letters. With retire it also expires the messages before
// end in queues that keep expired messages. It reports whether the head of any queue advanced.
func (p *Partition) expireForRetention(ctx context.Context, log *storage.Log, end uint64, retire bool, budget *int) (moved bool, err error) {
	sweeps := p.sweepQueues(log, func(q *queueState) bool { return !retire || q.machine.KeepsExpired() })
	st, err := p.openStateForChange(log)
	if err != nil {
		return false, err
	}
	now, built := p.rt.Now(), st.built
	floors := make(map[*queueState]uint64)
	var able []*queueState
	for _, q := range st.queues {
		if retire && !q.machine.KeepsExpired() {
			continue
		}
		floor := q.machine.Floor()
		floors[q] = floor
		q.advanceAndExpire(log, now)
		q.applySweep(sweeps[q], now)
		for at, stop := floor, min(end, floor+expireStep); retire && at < stop; {
			if at = q.machine.Retire(at, stop, now, &st.record); at < stop {
				st.collect()
			}
		}
		_, ready, err := p.appendSettled(log, q)
		if err != nil || st.built != built {
			p.unlockStateAll()
			return false, err
		}
		if ready {
			able = append(able, q)
		}
	}
	p.unlockStateAll()
	for _, q := range able {
		q.wakeNext(true)
	}
	boundary.Reached("retired")
	p.rt.DeadLetters.Move(ctx)
	p.lockState()
	defer p.unlockState()
	for q, floor := range floors {
		if now := q.machine.Floor(); now > floor {
			*budget -= int(min(now-floor, expireRound))
			moved = true
		}
	}
	boundary.Reached("retired-buried")
	return moved, nil
}

// removal is the cause for which segments were removed.
type removal bool

const (
	byRetention removal = false
	byTrim      removal = true
)

// trimmed tells the queues the new start of the log and counts the messages that they lose.
func (p *Partition) trimmed(log *storage.Log, cause removal) {
	for _, q := range p.state.list() {
		if q.catchUpWithTrim(log) != nil {
			return // the rebuild trims them
		}
	}
	st, err := p.openState(log)
	if err != nil {
		return
	}
	for _, q := range st.queues {
		q.trimTo(p.Start()) // it may have been created meanwhile
		if cause == byTrim {
			p.rt.Counts.ExpiredTrim.Add(q.uncounted)
		} else if q.uncounted > 0 {
			p.rt.Counts.ExpiredRetention.Add(q.uncounted)
			q.metered().CountRetention(q.uncounted)
		}
		q.uncounted = 0
	}
	p.unlockState()
	for _, q := range st.list() {
		q.refresh(q.hasReady())
	}
}
