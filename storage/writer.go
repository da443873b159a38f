package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Append stamps every frame of the runs in place, writes them with one call, and publishes the new end. It appends
// all of them or none.
//
// Ownership: the runs are modified during the call and not kept. Durability: none on return. With sync the syncer
// flushes now, and otherwise within the write-behind limits; OnDurable reports the result. Errors: ErrNoSpace and
// ErrRefused (no effect; retry later), ErrReadOnly, ErrFailed, ErrClosed.
func (l *Log) Append(entries []Entry, sync bool) (End, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	admitted, err := l.admit(entries)
	if err != nil {
		return End{}, err
	}
	defer l.store.memory.release(admitted)
	return l.append(entries, sync, false)
}

// AppendMixed is Append for the broker's own writes. The runs may mix control records and message frames in one
// write, and may use the reserved space. The returned end has the index of the last frame, and the earlier frames
// have the preceding indexes.
//
// Bounds: Run.Records is the sum over the message frames; Run.Frames and Run.Flags need not be given. Ownership,
// Durability, Errors: those of Append.
func (l *Log) AppendMixed(entries []Entry, sync bool) (End, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.append(entries, sync, true)
}

// noSpace returns the error for an append that is refused to protect the reserve.
func (l *Log) noSpace() error {
	free, _, err := l.store.fs.Space()
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoSpace, err)
	}
	reserve, purpose := l.store.publishReserve(), "control records"
	if reserve > l.store.opts.Reserve {
		purpose = "the jobs of queues; storage.reserve_bytes sets a fixed size"
	}
	return fmt.Errorf("%w: %d bytes free, %d are reserved for %s", l.store.errNoSpace(), free, reserve, purpose)
}

// append makes room for the entries in the active segment, and stamps and writes them; mu is held. Append times never
// go back, even if the clock does. mixed says that the runs may hold control records.
func (l *Log) append(entries []Entry, sync, mixed bool) (End, error) {
	var size, records int64
	l.bufs = l.bufs[:0]
	for i := range entries {
		r := &entries[i].Run
		size += int64(len(r.Bytes))
		records += int64(r.Records)
		l.bufs = append(l.bufs, r.Bytes)
	}
	now := uint64(max(0, l.store.opts.Now()))
	end, err := l.prepareTail(size, records, now)
	if err != nil {
		return End{}, err
	}
	// The manifest has an upper bound of the offsets in use, so that a repair does not reuse those of a lost segment.
	if err := l.makeHeadroom(uint64(records)); err != nil {
		return End{}, l.refused(err)
	}
	// A new leader appends a NOOP, possibly before its clock has been compared with those of the other nodes. A wrong time
	// in the future would bind every later frame, so that NOOP repeats the time of the frame before it.
	if mixed && end.ts > 0 && isNoop(entries) && l.store.unconfirmed() {
		now = end.ts
	}
	return l.put(entries, end, size, stamping{ts: max(now, end.ts), term: l.term.Load(), mixed: mixed}, sync)
}

// isNoop reports whether entries is one run that starts with a NOOP.
func isNoop(entries []Entry) bool {
	return len(entries) == 1 && len(entries[0].Run.Bytes) > 0 && protocol.Frame(entries[0].Run.Bytes).Opcode() == protocol.ControlNoop
}

// stamping says how the frames of one append are stamped.
type stamping struct {
	ts     uint64 // append time of the first frame
	term   uint32
	mixed  bool // the runs may hold control records
	copied bool // the frames come from a leader and keep their times
}

// put is the common end of all appends. It stamps the entries, whose size bytes are in l.bufs, writes them at end and
// indexes them. Only then does it advance the log's end, so that nobody sees a frame that is incomplete. It schedules a
// flush: at once with sync or when too many bytes are unflushed, and otherwise within the write-behind interval. The
// caller holds mu.
func (l *Log) put(entries []Entry, end mark, size int64, how stamping, sync bool) (End, error) {
	next, readerBytes := l.stamp(entries, end, how)
	if err := l.write(end, size); err != nil {
		return End{}, err
	}
	if err := l.addEntries(next.pos); err != nil {
		return End{}, err
	}
	if end.pos == 0 {
		l.active.firstTS = how.ts
	}
	l.active.count(size, readerBytes)
	if readerBytes > 0 {
		l.store.readers.excess.Add(readerBytes)
	}
	unflushed := l.advanceEnd(end, next, size, how.term)
	l.countAppend(size)
	l.store.count.appends.Add(1)
	l.store.count.appendedBytes.Add(uint64(size))
	l.wantFlush(sync || unflushed >= l.store.opts.WriteBehind)
	return next.End, nil
}

// advanceEnd moves the written end of the log past an append of size bytes, and returns how many bytes are not flushed.
func (l *Log) advanceEnd(from, to mark, size int64, term uint32) (unflushed int64) {
	l.endMu.Lock()
	defer l.endMu.Unlock()
	l.written = to
	if l.replica != nil {
		l.replica.appended(from.Index+1, to, term)
	}
	l.unsynced += size
	// journalSuffices decides from these indexes whether a flush of the journal makes the log durable.
	if l.inJournal {
		l.journaled = to.Index
	} else {
		l.bypassed = to.Index
	}
	return l.unsynced
}

// prepareTail makes the log ready for an append of size bytes and the given number of records, and returns the position
// at which to write. It opens the active segment if needed. It starts a new segment (a roll) if one is due by size or
// age, or if the index could not hold the append. An empty segment takes any append, since a roll would gain nothing.
func (l *Log) prepareTail(size, records int64, now uint64) (mark, error) {
	if err := l.checkWritable(); err != nil {
		return mark{}, err
	}
	if err := l.openActive(); err != nil {
		return mark{}, l.refused(err)
	}
	end := l.writtenMark()
	if end.seg != l.active { // openActive must have created the segment that follows a sealed one
		return mark{}, l.fail(errors.New("tail is not in the active segment"))
	}
	if end.pos == 0 {
		return end, nil
	}
	shouldRoll := l.rollDue(end.pos+size, now) && !l.atSegmentLimit()
	overflowsIndex := end.Offset-l.active.base+uint64(records) > math.MaxUint32 // it has 32 bits for an offset
	mustRoll := l.tooLarge(end.pos+size) || overflowsIndex
	if !shouldRoll && !mustRoll {
		return end, nil
	}
	if err := l.roll(); err != nil {
		return mark{}, l.refused(err)
	}
	return l.writtenMark(), nil
}

// rollDue reports whether a new segment should start before the active one grows to size bytes. That is so by the log's
// limits on age and size, and earlier if the segment would be hard to get rid of on a full disk; see tooLargeToDrain
// and tooLargeToPrune.
func (l *Log) rollDue(size int64, now uint64) bool {
	age := l.opts.Load().SegmentAge
	tooOld := age > 0 && now > l.active.firstTS && time.Duration(now-l.active.firstTS) >= age
	return tooOld || size > l.segmentBytes.Load() || l.tooLargeToDrain(size) || l.tooLargeToPrune()
}

// tooLarge reports whether size exceeds the hard limit of the active segment, which applies even when the log has too
// many segments to roll otherwise. A segment with Kafka frames has a lower limit, because compaction can make it
// several times larger.
func (l *Log) tooLarge(size int64) bool {
	return size > l.maxSegmentBytes || size > l.maxKafkaSegmentBytes && l.active.index.Has(index.Kafka)
}

// maxSegments limits the segments of a log, because the manifest lists all of them and is rewritten for each new one.
// At the limit, segments grow up to MaxSegmentBytes.
const maxSegments = 100_000

// atSegmentLimit reports whether the log has too many segments to roll. It warns once per segment.
func (l *Log) atSegmentLimit() bool {
	n := len(l.segments())
	if n < l.maxSegments {
		return false
	}
	if l.warnedSegment != l.active.id+1 {
		l.warnedSegment = l.active.id + 1
		l.store.noteError(fmt.Errorf("storage: %s has %d segments, and segment_bytes and segment_age apply only up to %d: the last segment grows up to %d bytes; raise segment_bytes, or remove segments with retention or a trim", l.dir, n, l.maxSegments, int64(MaxSegmentBytes)))
	}
	return true
}

// refused wraps the error of a step that left the log unchanged in ErrNoSpace or ErrRefused. It returns nil and
// ErrFailed as they are.
func (l *Log) refused(err error) error {
	if vfs.NoSpace(err) {
		return fmt.Errorf("%w: %s: %w", l.store.errNoSpace(), l.dir, err)
	}
	if err == nil || errors.Is(err, ErrFailed) {
		return err
	}
	return fmt.Errorf("%w: %s: %w", ErrRefused, l.dir, err)
}

// openActive prepares the log for appends, if it has no active segment. It clears the manifest's clean-close record,
// creates or opens the last segment, and restores the term.
func (l *Log) openActive() error {
	if l.active != nil {
		return nil
	}
	defer l.prepared(l.store.opts.Now())
	l.SetTerm(l.manifest.Term)
	if l.manifest.Closed != nil || l.manifestDirty {
		keep := l.manifest.Closed
		l.manifest.Closed = nil
		if err := l.writeManifest(); err != nil {
			l.manifest.Closed = keep
			return err
		}
		l.manifestDirty = false
	}
	end := l.writtenMark()
	if end.seg == nil || end.seg.sealed.Load() != nil {
		return l.createSegment()
	}
	if _, err := l.view().acquire(end.seg); err != nil {
		return err
	}
	if last, at, err := end.seg.index.Floor(index.ByPos, math.MaxUint32); err == nil && at >= 0 {
		// stamp places the next index entry one block after this position.
		end.seg.lastEntry = last.Pos
	}
	// If the log ends where it did when it went idle, its term is known. The tail is then not read, so an unreadable one
	// does not stop appends.
	if end != l.idleEnd {
		if err := l.restoreTerm(end.seg, end.pos); err != nil {
			end.seg.release()
			return err
		}
	}
	l.active = end.seg
	l.active.space.Resume()
	return nil
}

// releaseActive gives up the active segment, if there is one. Nothing is preallocated in it afterwards.
func (l *Log) releaseActive() {
	s := l.active
	if s == nil {
		return
	}
	indexDeleted := s.index.InMemory()
	s.space.Pause()
	s.release()
	l.active = nil
	if indexDeleted { // regular readers would keep the segment open, and with it the deleted file
		l.store.noteError(s.detach())
	}
}

// createSegment starts a new active segment at the written end. The files are made durable before the manifest lists
// them; otherwise a power loss could leave a log with a missing segment. Recovery handles files that no manifest lists.
func (l *Log) createSegment() error {
	s, err := l.newSegment(l.manifest.NextSegment, l.Written())
	if err != nil {
		return err
	}
	next := l.withSegments(append(slices.Clip(l.segments()), s))
	l.manifest.NextSegment++
	if err := l.writeManifestOf(next); err != nil { // the manifest may be on disk anyway, so the files stay
		l.manifest.NextSegment-- // the next attempt reuses them
		return errors.Join(err, s.detach())
	}
	l.activate(s)
	l.endMu.Lock()
	defer l.endMu.Unlock()
	l.files.Store(next)
	l.written.seg, l.written.pos = s, 0
	if l.synced.Index == l.written.Index {
		l.synced.seg, l.synced.pos = s, 0
	}
	return nil
}

// newSegment durably creates the files of an empty segment that follows end, and leaves them open.
func (l *Log) newSegment(id uint64, end End) (*segment, error) {
	s := &segment{log: l, id: id, base: end.Offset, firstIndex: end.Index + 1, verified: true}
	f, err := l.createWal(s.walName())
	if err != nil {
		return nil, err
	}
	x, err := s.indexPlace().Create()
	if err != nil {
		return nil, errors.Join(err, f.Close(), l.fs.Remove(s.walName()))
	}
	s.attach(newBufferedFile(f, l.store), x)
	if err := l.fs.SyncDir("."); err != nil { // the next attempt creates the files again
		return nil, errors.Join(err, s.drop())
	}
	return s, nil
}

// activate makes a new segment the active one, before readers can see it. It releases the previous one, and gives the
// new one the log's own reference, which keeps its files open.
func (l *Log) activate(s *segment) {
	l.releaseActive()
	s.readers, s.refs = 1, 1
	l.active = s
}

// createWal creates the log file of a new segment, or reuses the one that a failed attempt left, which never held a
// frame.
func (l *Log) createWal(name string) (vfs.File, error) {
	f, err := l.fs.Create(name)
	if !errors.Is(err, fs.ErrExist) {
		return f, err
	}
	if f, err = l.fs.OpenWrite(name); err != nil {
		return nil, err
	}
	if err := f.Truncate(0); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// roll seals the active segment and starts the next one. It flushes the old segment and its index side by side, and
// cuts off its preallocated space. The old segment is thus complete and durable before the new one gets a frame, so
// that recovery has to scan only the last. A lack of file descriptors can be retried, but any other failure to seal
// stops the log.
func (l *Log) roll() error {
	defer l.prepared(l.store.opts.Now())
	s, end := l.active, l.writtenMark()
	flushes := []func() error{l.flushAndReport, func() error { return l.syncIndex(end.pos) }}
	errs := concurrent.Errors(flushes, l.store.opts.ParallelSyncs, func(flush func() error) error { return flush() })
	if errs[0] != nil {
		return errs[0]
	}
	err := errs[1]
	if lacksDescriptors(err) {
		return err
	}
	if err == nil {
		err = s.space.Cut(end.pos, true, func() error { return s.file.Truncate(end.pos) })
	}
	if err != nil {
		return l.fail(fmt.Errorf("seal %s: %w", s.path(), err))
	}
	s.seal(end)
	if err := l.createSegment(); err != nil {
		l.releaseActive() // the next append creates it
		return err
	}
	l.store.count.rolled.Add(1)
	if l.replica != nil {
		// The replica's group has to run, so that a leader announces the new boundary to its followers.
		l.replica.onFlush()
	}
	return nil
}

// lacksDescriptors reports whether err means too many open files. Only an open fails that way, never an fsync, so the
// step can be retried.
func lacksDescriptors(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

// stamp writes the offset, index, term and time into each frame, continuing from end. It returns the new end, and how
// many of the bytes are records that readers have caused, such as acks, which do not count toward the log's size limits.
//
// It also prepares the index, which has one entry for each block of about index.BlockBytes. The entry's flags say which
// special frames the block has, so that a search for those can skip the other blocks. New entries go to l.pending.
func (l *Log) stamp(entries []Entry, end mark, how stamping) (next mark, readerBytes int64) {
	durable := l.Durable().Index
	st := protocol.Stamp{Timestamp: how.ts, Offset: end.Offset, Index: end.Index, Term: how.term}
	pos, lastEntry := end.pos, l.active.lastEntry
	l.pending, l.oldFlags = l.pending[:0], 0
	for i := range entries {
		b := entries[i].Run.Bytes
		entries[i].Base = st.Offset
		// Finding a frame's flags means reading its prelude, so that is skipped for plain messages, which have none.
		mayHaveFlags := how.mixed || entries[i].Run.Flags&(protocol.FlagsMarked|protocol.FlagProducer) != 0
		for len(b) > 0 {
			h := protocol.HeaderOf(b)
			f := protocol.Frame(b[:h.FrameSize()])
			b = b[len(f):]
			if how.copied { // a leader's frames keep their times
				st.Timestamp = h.Timestamp()
			}
			st.Index++
			// Each frame records how far the log was durable, by which recovery tells damage from a torn tail.
			st.SettledLag = uint32(min(st.Index-durable, protocol.LagUnknown))
			st.Flags = 0
			if pos == 0 {
				// Followers start their segments at the same frames.
				st.Flags = protocol.StampSegmentStart
			}
			st.Apply(f)
			if startsBlock := pos == 0 || pos-lastEntry >= index.BlockBytes; startsBlock {
				l.pending = append(l.pending, index.Entry{Offset: st.Offset, Index: st.Index, Pos: pos, TS: st.Timestamp})
				lastEntry = pos
			}
			hasNoMessages := h.RecordCount() == 0 // as a control record
			if mayHaveFlags || hasNoMessages || f.Compressed() {
				l.flagBlock(index.Flags(h, index.PreludeOf(f)))
			}
			if hasNoMessages {
				if f.Opcode() == protocol.ControlTxnBegin {
					l.lastBegin.Store(st.Index)
				}
				readerBytes += l.counter.next(f.Opcode(), int64(len(f)))
			}
			st.Offset += uint64(h.RecordCount())
			pos += int64(len(f))
		}
	}
	return mark{End: End{st.Offset, st.Index}, seg: l.active, pos: pos, ts: st.Timestamp}, readerBytes
}

// flagBlock adds flags to the block of the frame being stamped: a block that this append starts, or else the last
// existing one.
func (l *Log) flagBlock(flags uint32) {
	if n := len(l.pending); n > 0 {
		l.pending[n-1].Flags |= flags
	} else {
		l.oldFlags |= flags
	}
}

// write stores the current append, whose size bytes are in l.bufs, at end. A small append may go into the write buffer;
// any other is written to the file, after the bytes that the buffer still holds. It then copies the append to the
// journal if that is in use, and requests more preallocated space if needed. It reserves room in the index first, so
// that a failure there refuses the append before anything is written.
func (l *Log) write(end mark, size int64) error {
	defer func() { clear(l.bufs) }()
	s := l.active
	if err := s.index.Reserve(len(l.pending)); err != nil {
		return l.refused(err)
	}
	buffered := l.bufferAppend(end.pos, size)
	var unflushed int64 // decides how much padding a write to the file is worth
	if !buffered {
		if err := s.file.(*bufferedFile).drain(); err != nil {
			return l.refused(fmt.Errorf("write %s: %w", s.walName(), err))
		}
		l.endMu.Lock()
		unflushed = l.unsynced + size
		l.endMu.Unlock()
	}
	// Preallocation writes zeros, so it must learn where the frames end before they are written.
	pad, needsSpace := s.space.Reserve(end.pos+size, unflushed)
	if !buffered {
		if err := l.writeFile(end, pad); err != nil {
			return err
		}
	}
	l.journalAppend(end.pos, size, buffered)
	if needsSpace {
		l.store.prealloc.want(s)
	}
	return nil
}

// writeFile writes the current append, followed by pad. After a failed or short write it durably truncates the file, so
// that refused frames cannot appear after a crash.
func (l *Log) writeFile(end mark, pad []byte) error {
	s, n := l.active, len(l.bufs)
	if len(pad) > 0 {
		l.bufs = append(l.bufs, pad)
	}
	_, err := s.file.WritevAt(l.bufs, end.pos)
	l.bufs = l.bufs[:n]
	if err == nil {
		return nil
	}
	cut := s.space.Cut(end.pos, false, func() error { return truncateDurably(s.file, end.pos) })
	if cut != nil {
		return l.fail(fmt.Errorf("write: %w; truncate: %w", err, cut))
	}
	return l.refused(fmt.Errorf("write %s at %d: %w", s.walName(), end.pos, err))
}

// addEntries adds l.pending to the index. It must run before the new end, size, is published, because readers rely on
// the flags of every block that they see. An index is derived data, so one that cannot be written is replaced by one in
// memory. The log fails only if the segment cannot be read either.
func (l *Log) addEntries(size int64) error {
	s := l.active
	err := index.Guard(func() {
		if l.oldFlags != 0 && s.index.Len() > 0 {
			s.index.OrFlags(l.oldFlags)
		}
		for _, e := range l.pending {
			s.index.Add(e)
		}
	})
	if n := len(l.pending); n > 0 {
		s.lastEntry = l.pending[n-1].Pos
	}
	if err == nil {
		err = s.index.WritePages()
	}
	if err == nil {
		return nil
	}
	if err = s.reindex(size, err); err != nil {
		return l.fail(fmt.Errorf("index of %s: %w", s.path(), err))
	}
	return nil
}

// syncIndex makes the index of the active segment, which ends at size, durable. One that cannot be written is
// replaced as in addEntries.
func (l *Log) syncIndex(size int64) error {
	s := l.active
	if err := s.index.Write(); err != nil {
		if err := s.reindex(size, err); err != nil {
			return err
		}
	}
	return s.index.Sync()
}
