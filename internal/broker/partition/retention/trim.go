package retention

import (
	"cmp"
	"context"
	"errors"
	"math"
	"sort"

	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/partition/reading"
	"github.com/millrace-mq/millrace/internal/message/binding"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Trim removes the segments before a position, regardless of retention. With look it only reports them. It resolves the
// position as if the log ended at end.
func (r *Service) Trim(to protocol.Position, end binding.End, look bool) (it protocol.CleanupItem, err error) {
	it.Partition = r.served.Number
	log, err := r.served.Ready()
	if err != nil {
		return it, err
	}
	if blocked, err := r.served.ReadBarrier(context.Background()); err != nil { // so that the position covers what was written
		return it, err
	} else if blocked {
		return it, r.served.At(errTrimBlocked)
	}
	before := r.served.Start()
	offset, err := r.trimOffset(to, end)
	if err != nil {
		return it, err
	}
	if look && to.Kind == protocol.PositionEnd { // the trim itself waits until everything written is visible
		offset = log.Written().Offset
	}
	offset = min(offset, end.Limit(to))
	if r.mayBeInMergedSegment(offset) {
		defer r.host.HoldCompaction()() // it would merge the parts again
		err = r.splitAt(offset)
	}
	if !look && err == nil {
		err = r.trimHoles(offset)
	}
	if !look && err == nil && (to.Kind == protocol.PositionEnd || offset >= log.Written().Offset) {
		err = r.served.Seal() // so that the records written for the checkpoints go to a new segment
	}
	if !look && err == nil && to.Kind == protocol.PositionEnd { // a message that arrived meanwhile would keep the segment
		if err = r.served.Flush(context.Background()); err == nil {
			offset = min(log.Visible().Offset, end.Offset)
		}
	}
	if !look && err == nil {
		err = r.checkpoints.AdvanceBoth(false, 0)
	}
	if !look && err == nil {
		err = r.relocateForTrim(offset)
	}
	pin := r.checkpoints.Pin()
	if look && err == nil {
		pin, err = r.trimPin(offset)
	}
	if !look && err == nil {
		pin, err = r.commitTrim(context.Background(), offset, pin, true)
	}
	if err != nil {
		return it, r.served.At(err)
	}
	var done storage.Trimmed
	err = r.served.ChangeFiles(func() (changed bool, err error) {
		done, err = log.Trim(offset, pin, look)
		return !look, err // a follower may have archived segments that this replica lacks
	})
	if !look {
		r.served.Node.Meters.Trim(done.Segments, done.Bytes)
	}
	if done.Segments > 0 && !look {
		r.served.Node.Log.Info("trimmed", "topic", r.served.Topic.Name(), "partition", r.served.Number, "segments", done.Segments, "start", done.Start)
		r.host.Trimmed(ByTrim)
	}
	if err == nil && done.Segments == 0 && offset > r.served.Start() && r.appender.DiskFull() {
		err = r.trimWithoutEffect(offset)
	}
	if err != nil {
		return it, r.served.At(err)
	}
	it = r.host.Cleanup()
	it.Status, it.Runs = protocol.OK, 0
	it.Start, it.Records, it.Freed = done.Start-done.ArchiveReach, done.Start-min(before, done.Start)+done.ArchivedOffsets, uint64(done.Bytes)
	if done.ArchiveReach == 0 {
		it.Start = max(it.Start, r.served.Start())
	}
	if look {
		it.Bytes -= min(it.Bytes, uint64(done.Bytes-done.ArchivedBytes))
	}
	return it, nil
}

// mayBeInMergedSegment reports whether offset lies inside one of the compacted segments of a log that may merge them.
func (r *Service) mayBeInMergedSegment(offset uint64) bool {
	log := r.served.Storage
	if state, _ := log.State(); state != protocol.PartitionOK || offset >= log.Gaps() || !r.served.Allows(meta.LevelMerging) {
		return false
	}
	front, err := log.Trim(offset, math.MaxUint64, true)
	return err == nil && front.Start < offset
}

// splitAt makes offset the boundary of a compacted segment. Otherwise merging would keep old messages beside new ones,
// where no trim could remove them. No reader notices it, so a preview does it too, and then reports what the trim removes.
func (r *Service) splitAt(offset uint64) error {
	r.turn.Lock() // another trim may be splitting
	defer r.turn.Unlock()
	err := r.served.ChangeFiles(func() (bool, error) { return r.served.Storage.Split(context.Background(), offset) })
	if errors.Is(err, storage.ErrNoSpace) { // removing whole segments may free some
		return nil
	}
	return err
}

// trimOffset resolves the position of a trim. The result also applies to the archives of the other replicas, so it is
// never moved forward over segments that this one has yet to copy.
func (r *Service) trimOffset(to protocol.Position, end binding.End) (uint64, error) {
	log := r.served.Storage
	if to == protocol.Last(0) {
		return log.Visible().Offset, nil
	}
	if to.Kind == protocol.PositionLast { // open messages do not count, because they may be aborted
		return r.reader.Last(to.Value, 0, min(r.tracker.Stable().Offset, end.Offset)), nil
	}
	offset, err := reading.Uncommitted(r.reader.Stretch(to != protocol.Start)).Resolve(to) // a position in the archive keeps the rest of it
	if outside, ok := errors.AsType[*storage.RangeError](err); ok && outside.Offset < outside.Start {
		return outside.Offset, nil
	}
	if err != nil || !r.served.Replicated() || to.Kind != protocol.PositionTime || offset > log.Start() {
		return offset, err
	}
	// Only the end of an archived segment that is here is known to precede the time.
	archivedBefore := func(offset uint64) int {
		t, failed := log.Trim(offset, 0, true)
		err = cmp.Or(err, failed)
		return t.Segments
	}
	older := archivedBefore(offset)
	offset = uint64(sort.Search(int(offset), func(i int) bool { return archivedBefore(uint64(i)) >= older }))
	return offset, err
}

// trimHoles makes a read-only log writable if all its missing segments lie before offset. A trim needs
// that first, because it appends checkpoints and delayed messages before it removes anything.
//
// Errors: storage.ErrReadOnly if something else is missing; those of the log.
func (r *Service) trimHoles(offset uint64) error {
	log := r.served.Storage
	if state, _ := log.State(); state != protocol.PartitionReadOnly {
		return nil
	}
	if _, err := log.Trim(offset, 0, false); err != nil { // keeps every segment
		return err
	}
	r.served.Node.Log.Warn("a trim gave up the missing segments; the partition is writable again", "topic", r.served.Topic.Name(), "partition", r.served.Number)
	return r.host.CompleteSubscriptions()
}

// trimPin predicts checkpoint.Saver.Pin after a trim has advanced the checkpoints and relocated delayed messages.
func (r *Service) trimPin(offset uint64) (uint64, error) {
	front, err := r.served.Storage.Trim(offset, math.MaxUint64, true)
	if err != nil {
		return 0, err
	}
	st, err := r.host.Open()
	if err != nil {
		return 0, err
	}
	defer st.Unlock()
	if _, bytes := st.Delays().Within(front.Index); 2*bytes > front.Bytes {
		return st.Delays().Oldest(), nil
	}
	return math.MaxUint64, nil
}

// relocateForTrim relocates the delayed messages before offset.
func (r *Service) relocateForTrim(offset uint64) error {
	r.turn.Lock()
	defer r.turn.Unlock()
	_, _, err := r.delays.Relocate(context.Background(), offset, r.checkpoints.RecoveryPin())
	return err
}
