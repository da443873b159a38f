package retention

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/storage"
)

// Only whole segments can be removed. If a trim or a lowered limit ends inside a segment, that segment is divided
// first. While a limit stays the same, segments are sealed early enough that none needs dividing.

const (
	// quickDivision is the largest segment that is divided at once. Larger ones wait for the compactor, so that they
	// hold up neither a request nor the maintenance of other partitions.
	quickDivision = 64 << 20
	// divisionPatience is how long even a quick division may take, as when it waits behind other rewrites on a full disk.
	// It is then left to the compactor.
	divisionPatience = 10 * time.Second
	// ageSlack allows for the rounds of maintenance that seal and remove a segment.
	ageSlack = time.Minute
)

// CompactRate returns the bytes per second that a rewrite may read; 0 = no limit. There is no limit while a disk is
// full, because publishes are refused then, so the rewrite cannot delay any.
func (r *Service) CompactRate() int64 {
	if r.appender.DiskFull() {
		return 0
	}
	return max(0, r.partLog.Node.CompactRate())
}

// divideOverdue makes a lowered retention limit take effect at once. Only whole segments can be removed, and one that
// was written under the old limit can be far larger or older than the new one allows. So the segment in which the limit
// ends is divided. spared means that the division is still pending, and the size limit must not remove that segment
// yet. r.turn is held.
//
// After a restart or a change of leader, it is unknown whether the limits were lowered. A large change shows in the
// size or age of the segment, but a small one does not. That matters only for the age limit: a segment that is slightly
// too large is removed whole at once, whereas one that is slightly too old would stay for up to another retention
// period. So the age limit counts as lowered when the disk is first found full. It counts so only once, or every round
// would rewrite a segment on a full disk for the few messages that have aged meanwhile.
func (r *Service) divideOverdue(ctx context.Context, s *catalog.Settings, b bounds) (spared bool, err error) {
	if r.awaitsCompactor() {
		return true, nil
	}
	// A segment within these bounds was written under the present limits, and goes whole in its time.
	usualBytes, usualAge := clusterapi.RollBytes(s), 2*min(b.age, math.MaxInt64/4)+ageSlack
	lowered := r.lowered.Load()
	// The limits have changed during this round, so leave the decision to the next.
	if lowered != nil && boundsOf(r.partLog.Topic.Settings()) != b {
		return true, nil
	}
	if lowered != nil { // the limits are known to be lowered, so any segment is divided
		usualBytes, usualAge = 0, b.age
	}
	if mayBeLowered := !r.ageApplied.Load() && r.appender.DiskFull(); mayBeLowered {
		usualAge = b.age
	}
	segments := slices.Collect(r.partLog.Storage.UsageBySegment())
	bySize, err := r.endOfExcess(segments, b.size, usualBytes)
	if err != nil {
		return false, err
	}
	byAge, err := r.endOfAged(segments, b.age, usualAge)
	if err != nil {
		return false, err
	}
	appliesAge := usualAge == b.age && !r.partLog.Storage.ClockAhead()
	division := &limitDivision{offset: max(bySize, byAge), lowered: lowered, appliesAge: appliesAge}
	done := true
	if division.offset != 0 {
		r.forLimits.Store(division) // before the compactor can finish it
		divide := r.divideAt
		if r.segmentBefore(division.offset).End.Offset == division.offset {
			divide = r.divideSegment // only control records follow, which BytesBefore does not count
		}
		done, err = divide(ctx, division.offset, false) // false = a large segment is left to the compactor
	}
	if done {
		r.noteApplied(division)
	}
	return !done, err
}

// limitDivision is a division that applies the retention limits inside a segment.
type limitDivision struct {
	offset     uint64
	lowered    *bounds // the value of Service.lowered that it is for
	appliesAge bool
}

// noteApplied records that d is done. Otherwise each round would divide again for the few messages that have aged
// meanwhile.
func (r *Service) noteApplied(d *limitDivision) {
	r.lowered.CompareAndSwap(d.lowered, nil)
	r.ageApplied.CompareAndSwap(false, d.appliesAge)
}

// SettingsChanged notes whether the topic's limits were lowered, so that divideOverdue applies them inside a segment.
func (r *Service) SettingsChanged() {
	next := boundsOf(r.partLog.Topic.Settings())
	before := r.limits.Swap(&next)
	isLowered := before != nil && (isLower(next.age, before.age) || isLower(next.size, before.size))
	if isLowered || r.lowered.Load() != nil { // an earlier lowering that is not applied yet now uses the new limits
		r.lowered.Store(&next)
	}
}

// isLower compares two limits, of which 0 is none.
func isLower[T ~int64](limit, before T) bool { return limit != 0 && (before == 0 || limit < before) }

// endOfExcess returns the offset at which to split a segment so that the newer messages just fit the size limit. It
// returns 0 if no split is needed: the log fits, the limit ends between two segments, or the segment is no larger than
// usualBytes and can go whole in its time.
func (r *Service) endOfExcess(segments []storage.SegmentUsage, limit, usualBytes int64) (uint64, error) {
	var published int64
	for _, s := range segments {
		published += s.Published
	}
	excess := published - limit
	if limit == 0 || excess <= 0 {
		return 0, nil
	}
	// Find the segment in which the excess ends.
	i := 0
	for ; excess >= segments[i].Published; i++ {
		excess -= segments[i].Published
	}
	s := segments[i]
	if excess == 0 || s.Published <= usualBytes || s.End.Offset == s.Base {
		return 0, nil
	}
	fitting, err := r.partLog.Storage.Excess(0, limit, storage.LogOptions{})
	if err != nil {
		return 0, err
	}
	// If too little would remain, the frame before the split is very large. That frame then stays too.
	if published-fitting.Bytes < newestKept(limit) {
		return insideOf(s, fitting.Start-1), nil
	}
	return insideOf(s, fitting.Start), nil
}

// endOfAged returns the offset at which to split a segment so that its messages beyond the age limit can be removed. It
// returns 0 if no split is needed, as when the segment began no more than usualAge ago and will soon go whole, or if
// the clock cannot be trusted.
func (r *Service) endOfAged(segments []storage.SegmentUsage, age, usualAge time.Duration) (uint64, error) {
	log, now := r.partLog.Storage, r.partLog.Node.Now()
	if age == 0 || log.ClockAhead() {
		return 0, nil
	}
	overdue, _ := log.Overdue(age, 0)
	i := slices.IndexFunc(segments, func(s storage.SegmentUsage) bool { return s.End.Index > overdue.Index })
	if i < 0 || segments[i].Since == 0 || time.Duration(now-segments[i].Since) <= usualAge {
		return 0, nil
	}
	offset, err := log.SeekTime(now - int64(age))
	// All messages of the segment are too old, and later control records, such as a commit, make it look young.
	if s := segments[i]; s.Base < offset && offset == s.End.Offset {
		return offset, err
	}
	return insideOf(segments[i], offset), err
}

// insideOf returns offset if s has messages before it and from it on, and otherwise 0.
func insideOf(s storage.SegmentUsage, offset uint64) uint64 {
	if s.Base < offset && offset < s.End.Offset {
		return offset
	}
	return 0
}

// divideAt splits a segment so that a new one begins at offset, and the messages before it can be removed. done is
// false if the caller must ask again later, because a follower lags or the work was left to the compactor. With now,
// even a large segment is divided at once. r.turn is held.
func (r *Service) divideAt(ctx context.Context, offset uint64, now bool) (done bool, err error) {
	before, err := r.partLog.Storage.BytesBefore(offset)
	if err != nil || before == 0 { // a segment already begins at offset
		return err == nil, err
	}
	return r.divideSegment(ctx, offset, now)
}

// divideSegment is divideAt for a segment that is known to have frames on both sides of offset.
func (r *Service) divideSegment(ctx context.Context, offset uint64, now bool) (done bool, err error) {
	if r.indivisible.Load() == r.segmentBefore(offset).End.Index { // an earlier attempt has failed
		return true, nil
	}
	if r.segmentBefore(offset).Last { // only a sealed segment can be divided
		if err := r.partLog.Seal(); err != nil {
			return false, err
		}
	}
	if size, _ := r.partLog.Storage.SizeAround(offset - 1); size > quickDivision && !now {
		r.requestDivision(offset)
		return false, nil
	}
	// A follower that lacks a part of the segment would need a snapshot after it is rewritten.
	if err := r.awaitFollowers(ctx); err != nil || r.FollowersPin() <= r.segmentBefore(offset).End.Index {
		return false, err
	}
	defer r.host.HoldCompaction()()
	divisionCtx := ctx
	if !now {
		var cancel context.CancelFunc
		divisionCtx, cancel = context.WithTimeout(ctx, divisionPatience)
		defer cancel()
	}
	err = r.partLog.ChangeFiles(func() (bool, error) { return r.divide(divisionCtx, offset, 0) })
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		// It has taken too long for a round of maintenance, so the compactor takes over.
		r.requestDivision(offset)
		return false, nil
	}
	return err == nil, err
}

// requestDivision asks the compactor to split the segment at offset in the background, when that would take too long
// here. The compactor calls RunDivision.
func (r *Service) requestDivision(offset uint64) {
	r.division.Store(offset)
	r.host.RequestCompaction()
}

// segmentOf returns the segment that holds offset, or else the last one.
func (r *Service) segmentOf(offset uint64) (segment storage.SegmentUsage) {
	for segment = range r.partLog.Storage.UsageBySegment() {
		if offset < segment.End.Offset {
			break
		}
	}
	return segment
}

// segmentBefore returns the segment that a division at offset splits, which is the one with the message before offset.
func (r *Service) segmentBefore(offset uint64) storage.SegmentUsage { return r.segmentOf(offset - 1) }

// divide splits the segment that holds offset so that a new one begins there, reading at most rate bytes a second (0 =
// no limit). If the segment cannot be split, as when it is damaged, it is remembered, so that later rounds do not try
// again.
func (r *Service) divide(ctx context.Context, offset uint64, rate int64) (changed bool, err error) {
	segment := r.segmentBefore(offset)
	changed, err = r.partLog.Storage.Divide(ctx, offset, storage.CompactOptions{Rate: rate, Wait: concurrent.Sleep})
	if err == nil && !changed {
		r.indivisible.Store(segment.End.Index)
	}
	return changed, err
}

// DivisionWanted reports whether a division waits for the compactor.
func (r *Service) DivisionWanted() bool { return r.division.Load() != 0 }

// awaitsCompactor reports whether a division waits for the compactor, and if so requests it again. The earlier request
// may be lost, because a change of the settings cancels it and a running compaction ignores it.
func (r *Service) awaitsCompactor() bool {
	wanted := r.DivisionWanted()
	if wanted {
		r.host.RequestCompaction()
	}
	return wanted
}

// RunDivision is called by the compactor to split the large segment that requestDivision left to it. It does nothing
// while a follower still lacks part of that segment. After the split it asks for maintenance at once, which removes the
// older part. If it fails, the next round of maintenance asks again.
func (r *Service) RunDivision(ctx context.Context) (report storage.CompactReport, err error) {
	offset := r.division.Load()
	defer r.division.CompareAndSwap(offset, 0)
	if err := r.awaitFollowers(ctx); err != nil || r.FollowersPin() <= r.segmentBefore(offset).End.Index {
		return report, err
	}
	changed, err := r.divide(ctx, offset, r.CompactRate())
	r.division.CompareAndSwap(offset, 0) // before the maintenance that this requests
	if changed {
		report.Divided = 1
		// A trim's division applies no limit. Nor does one that was interrupted after some of its pieces.
		if d := r.forLimits.Load(); d != nil && d.offset == offset && err == nil {
			r.noteApplied(d)
		}
		r.divided.Store(true)
		r.host.MaintainSoon()
	}
	return report, err
}

// MaintainUrgent does the removals that should not wait for the next periodic round. It finishes a trim that was
// recorded but not carried out. If the compactor has just split a segment for a limit, it applies retention again,
// which removes the older part.
func (r *Service) MaintainUrgent(ctx context.Context) error {
	if err := r.CompleteTrim(ctx); err != nil || !r.divided.Swap(false) {
		return err
	}
	return r.Maintain(ctx, r.partLog.Topic.Settings())
}
