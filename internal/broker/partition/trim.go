package partition

import (
	"cmp"
	"context"
	"errors"
	"math"
	"sort"

	"github.com/millrace-mq/millrace/internal/broker/partition/reading"
	"github.com/millrace-mq/millrace/internal/message/binding"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Trim removes the segments before a position, regardless of retention. With look it only reports them.
func (p *Partition) Trim(to protocol.Position, look bool) (it protocol.CleanupItem, err error) {
	return TrimWithin(p, to, binding.Unlimited, look)
}

// TrimWithin is Trim that resolves the position as if the log ended at end.
func TrimWithin(p *Partition, to protocol.Position, end binding.End, look bool) (it protocol.CleanupItem, err error) {
	it.Partition = p.number
	log, err := p.served.Ready()
	if err != nil {
		return it, err
	}
	if blocked, err := p.served.ReadBarrier(context.Background()); err != nil { // so that the position covers what was written
		return it, err
	} else if blocked {
		return it, p.served.At(errTrimBlocked)
	}
	before := p.Start()
	offset, err := p.trimOffset(log, to, end)
	if err != nil {
		return it, err
	}
	if look && to.Kind == protocol.PositionEnd { // the trim itself waits until everything written is visible
		offset = log.Written().Offset
	}
	offset = min(offset, end.Limit(to))
	if !look {
		err = p.trimHoles(log, offset)
	}
	if !look && err == nil && (to.Kind == protocol.PositionEnd || offset >= log.Written().Offset) {
		err = p.served.Seal() // so that the records written for the checkpoints go to a new segment
	}
	if !look && err == nil && to.Kind == protocol.PositionEnd { // a message that arrived meanwhile would keep the segment
		if err = p.served.Flush(context.Background()); err == nil {
			offset = min(log.Visible().Offset, end.Offset)
		}
	}
	if !look && err == nil {
		err = p.checkpoints.AdvanceBoth(false, 0)
	}
	if !look && err == nil {
		err = p.relocateForTrim(log, offset)
	}
	pin := p.checkpoints.Pin()
	if look && err == nil {
		pin, err = p.trimPin(log, offset)
	}
	if !look && err == nil {
		pin, err = p.commitTrim(context.Background(), offset, pin, true)
	}
	if err != nil {
		return it, p.served.At(err)
	}
	var done storage.Trimmed
	err = p.served.ChangeFiles(func() (changed bool, err error) {
		done, err = log.Trim(offset, pin, look)
		return !look, err // a follower may have archived segments that this replica lacks
	})
	if !look {
		p.rt.Meters.Trim(done.Segments, done.Bytes)
	}
	if done.Segments > 0 && !look {
		p.rt.Log.Info("trimmed", "topic", p.topic.Name(), "partition", p.number, "segments", done.Segments, "start", done.Start)
		p.trimmed(log, byTrim)
	}
	if err == nil && done.Segments == 0 && offset > p.Start() && p.appender.DiskFull() {
		err = p.trimWithoutEffect(log, offset)
	}
	if err != nil {
		return it, p.served.At(err)
	}
	it = p.Cleanup()
	it.Status, it.Runs = protocol.OK, 0
	it.Start, it.Records, it.Freed = done.Start-done.ArchiveReach, done.Start-min(before, done.Start)+done.ArchivedOffsets, uint64(done.Bytes)
	if done.ArchiveReach == 0 {
		it.Start = max(it.Start, p.Start())
	}
	if look {
		it.Bytes -= min(it.Bytes, uint64(done.Bytes-done.ArchivedBytes))
	}
	return it, nil
}

// trimOffset resolves the position of a trim. The result also applies to the archives of the other replicas, so it is
// never moved forward over segments that this one has yet to copy.
func (p *Partition) trimOffset(log *storage.Log, to protocol.Position, end binding.End) (uint64, error) {
	if to == protocol.Last(0) {
		return log.Visible().Offset, nil
	}
	if to.Kind == protocol.PositionLast { // open messages do not count, because they may be aborted
		return p.reader.Last(to.Value, 0, min(p.Stable().Offset, end.Offset)), nil
	}
	offset, err := reading.Uncommitted(p.Stretch(to != protocol.Start)).Resolve(to) // a position in the archive keeps the rest of it
	if outside, ok := errors.AsType[*storage.RangeError](err); ok && outside.Offset < outside.Start {
		return outside.Offset, nil
	}
	if err != nil || !p.Replicated() || to.Kind != protocol.PositionTime || offset > log.Start() {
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
func (p *Partition) trimHoles(log *storage.Log, offset uint64) error {
	if state, _ := log.State(); state != protocol.PartitionReadOnly {
		return nil
	}
	if _, err := log.Trim(offset, 0, false); err != nil { // keeps every segment
		return err
	}
	p.rt.Log.Warn("a trim gave up the missing segments; the partition is writable again", "topic", p.topic.Name(), "partition", p.number)
	return p.topic.CompleteSubscriptions(p)
}

// trimPin predicts pin after a trim has advanced the checkpoints and relocated delayed messages.
func (p *Partition) trimPin(log *storage.Log, offset uint64) (uint64, error) {
	front, err := log.Trim(offset, math.MaxUint64, true)
	if err != nil {
		return 0, err
	}
	st, err := p.openState(log)
	if err != nil {
		return 0, err
	}
	defer p.unlockState()
	if _, bytes := st.delays.Within(front.Index); 2*bytes > front.Bytes {
		return st.delays.Oldest(), nil
	}
	return math.MaxUint64, nil
}

// relocateForTrim relocates the delayed messages before offset.
func (p *Partition) relocateForTrim(log *storage.Log, offset uint64) error {
	p.retention.turn.Lock()
	defer p.retention.turn.Unlock()
	_, _, err := p.delays.Relocate(context.Background(), offset, p.checkpoints.RecoveryPin())
	return err
}
