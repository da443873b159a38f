package storage

import (
	"errors"
	"fmt"
	"math"
	"path"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/protocol"
)

// Replica is the replication layer's handle on a log that is one of several copies. It adds a commit index, a list
// of terms, and appends that keep another node's stamps.
//
// Readers of such a log see committed frames only. Log.Durable and Log.Sync still describe the local disk. Retention,
// trims and compaction leave a segment alone until a frame after it is committed, so they only ever touch segments
// whose boundaries all replicas agree on.
//
// Ownership: safe for concurrent use, except that the caller must not run Mirror, Stage, Restore and InstallCheckpoint
// concurrently with each other.
type Replica struct {
	log     *Log
	onFlush func()

	compactUpTo atomic.Uint64 // compaction stays at or below this index; see Hold
	trimmed     atomic.Uint64 // highest offset of an explicit trim, here or on a leader
	reserve     atomic.Bool   // Append may use the reserved space for messages
	needed      atomic.Bool   // Append may use most of it for messages
	bulk        atomic.Bool   // the last call of Append was large

	// guarded by log.endMu
	commit  uint64
	visible mark        // the last end of an append at or below commit
	ends    []mark      // ends of the appends after visible, ascending
	terms   []termStart // ascending

	// guarded by log.mu
	followersClean uint64 // the furthest that a follower has said it is compacted
	followerAhead  bool   // that was further than this log, which may still catch up

	incoming        atomic.Uint64                 // index of a copied checkpoint that is not installed yet; 0 = none
	checkCheckpoint func(checkpoint []byte) error // see CheckCheckpoints
	staged          *listing                      // the snapshot that Stage completed
}

// OpenReplica is OpenLog for a replicated log. A log written by a standalone broker needs no conversion. onFlush is
// called after each flush, after a segment was sealed and after the log failed; it must not block.
//
// Frames that a checkpoint covers or that lie before First start out committed.
func (s *Store) OpenReplica(dir string, o LogOptions, onFlush func()) (*Replica, Report, error) {
	l, report, err := s.OpenLog(dir, o)
	if err != nil {
		return nil, report, err
	}
	r := &Replica{log: l, onFlush: onFlush}
	r.compactUpTo.Store(math.MaxUint64 - 1)
	if err := r.load(); err != nil {
		return nil, report, fmt.Errorf("storage: open %s: %w", dir, errors.Join(err, l.Close()))
	}
	return r, report, nil
}

// load restores the state of a replica from its recovered log: the terms, any copied checkpoint that is not installed,
// and the commit index. Only frames that a checkpoint covers, or that were removed or compacted, are known to be
// committed. Sealed segments are marked as cold, which tells the sender that their first read may be slow.
func (r *Replica) load() error {
	l := r.log
	if err := r.loadTerms(); err != nil {
		return err
	}
	if err := r.findIncoming(); err != nil {
		return err
	}
	checkpoint, err := r.newestCheckpoint()
	if err != nil {
		return err
	}
	l.mu.Lock() // excludes the goroutine that closes idle logs
	l.endMu.Lock()
	list := l.segments()
	for _, s := range list {
		if e := s.sealed.Load(); e != nil {
			s.cold.Store(true)
			l.written.ts = max(l.written.ts, e.lastTS) // the last segment may be empty
		}
	}
	if len(list) > 0 {
		r.visible = mark{End: End{list[0].base, list[0].firstIndex - 1}, seg: list[0]}
	}
	r.ends = []mark{l.written}
	l.replica = r
	l.endMu.Unlock()
	l.mu.Unlock()
	r.SetCommitted(max(checkpoint, r.First()-1))
	return nil
}

// RemoveReplica durably deletes the log in dir, which must not be open, so that an empty one can take its place.
func (s *Store) RemoveReplica(dir string) error {
	if err := s.journal.checkReopen(dir); err != nil {
		return err
	}
	if s.ends != nil {
		slot, err := s.ends.Slot(dir)
		if err == nil {
			err = errors.Join(slot.Release(), s.endsFile.Sync())
		}
		if err != nil {
			return err
		}
	}
	if err := s.fs.RemoveAll(dir); err != nil {
		return err
	}
	return ignoreMissing(s.fs.SyncDir(path.Dir(dir)))
}

// Log returns the replica's log.
func (r *Replica) Log() *Log { return r.log }

// Committed returns the commit index.
func (r *Replica) Committed() uint64 {
	r.log.endMu.Lock()
	defer r.log.endMu.Unlock()
	return r.commit
}

// SetCommitted raises the commit index, at most to the written end, and returns the visible end. The frames of one
// append become visible together, when the last of them is committed. It does no I/O.
func (r *Replica) SetCommitted(index uint64) End {
	l := r.log
	l.endMu.Lock()
	defer l.endMu.Unlock()
	r.commit = max(r.commit, min(index, l.written.Index))
	n := 0
	for ; n < len(r.ends) && r.ends[n].Index <= r.commit; n++ {
		r.visible = r.ends[n]
	}
	r.ends = slices.Delete(r.ends, 0, n)
	return r.visible.End
}

// Hold keeps compaction away from segments with frames after index, which a follower still needs.
func (r *Replica) Hold(index uint64) { r.compactUpTo.Store(min(index, math.MaxUint64-1)) }

// removable returns the first index that retention and trims must keep, given that the caller wants to keep everything
// from index keep on. A replica also keeps its last committed frame and all later ones, so that it only removes
// segments whose boundaries all replicas agree on.
func (l *Log) removable(keep uint64) uint64 {
	if l.replica == nil {
		return keep
	}
	return min(keep, l.Visible().Index)
}

// compactable returns the first index that compaction must leave alone. A standalone log has no such limit. A replica
// keeps its uncommitted frames as they are, and those that a follower still needs; see Replica.Hold.
func (l *Log) compactable() uint64 {
	if l.replica == nil {
		return math.MaxUint64
	}
	return l.removable(l.replica.compactUpTo.Load() + 1)
}

// First returns the index from which the log has every frame: after removed and compacted segments.
func (r *Replica) First() uint64 { return r.log.files.Load().first }

// AtBoundary reports whether the log ends with a sealed segment or an empty one after it. Followers learn of that
// boundary only from the next frame.
func (r *Replica) AtBoundary() bool {
	end := r.log.writtenMark()
	return end.Index > 0 && (end.pos == 0 || end.seg.sealed.Load() != nil)
}

// appended records an append that begins at index from and moves the written end to next. It keeps that end, so that
// SetCommitted can later make the frames visible without I/O, and notes where a new term begins. The caller holds
// endMu.
func (r *Replica) appended(from uint64, next mark, term uint32) {
	r.ends = append(r.ends, next)
	if n := len(r.terms); next.Index >= from && (n == 0 || r.terms[n-1].Term != term) {
		r.terms = append(r.terms, termStart{Index: from, Term: term})
	}
}

// truncated updates the replica after its log was cut back to m. It forgets the terms and the ends of appends after m,
// and keeps m as an end that can become visible. The caller holds mu and endMu.
func (r *Replica) truncated(m mark) {
	r.terms = r.terms[:r.termsUpTo(m.Index)]
	r.ends = append(slices.DeleteFunc(r.ends, func(e mark) bool { return e.Index >= m.Index }), m)
	if r.visible.Index == m.Index {
		r.visible = m
	}
}

// UseReserve lets Append store messages in the space that is reserved for control records. It is for a small log
// whose messages may free space.
func (r *Replica) UseReserve() { r.reserve.Store(true) }

// SetNeeded says whether the leader needs this replica for a majority. If so, Append stores messages on a full disk
// until a quarter of the reserve is left.
func (r *Replica) SetNeeded(needed bool) { r.needed.Store(needed) }

// admits reports whether a follower may store these frames, which hold the given number of messages (records). On a
// full disk it still takes small control records, since those can free space. It takes messages then only for a log
// that may use the reserve, or while the leader has no majority without this replica and a quarter of the reserve stays
// free.
func (r *Replica) admits(frames []byte, records uint64) bool {
	store := r.log.store
	if !store.fullNow() || r.reserve.Load() {
		return true
	}
	if records == 0 && !hasPayload(frames) {
		return true
	}
	if !r.needed.Load() {
		return false
	}
	free, err := store.freeSpace()
	return err == nil && free >= uint64(len(frames))+uint64(store.opts.Reserve)/4
}

// hasPayload reports whether control records hold results or large transactions, which take space as messages do.
func hasPayload(frames []byte) bool {
	const smallTransaction = 16 << 10 // bytes
	for len(frames) > 0 {
		f := frameAt(frames)
		isLargeTransaction := f.Opcode() == protocol.ControlTxn && len(f) > smallTransaction && !isOfCoordinator(f)
		if isLargeTransaction || f.Opcode() == protocol.ControlResult {
			return true
		}
		frames = frames[len(f):]
	}
	return false
}

// txnInputOpcodeAt is where the body of a TXN record has the opcode of its input; see txn.Record.
const txnInputOpcodeAt = 32

// isOfCoordinator reports whether a TXN record changes the state of a transactional ID. Such a record is admitted
// whatever its size. A transaction must be able to end on a full disk, however many partitions it has.
func isOfCoordinator(f protocol.Frame) bool {
	fields := protocol.FieldsOf(f.Body())
	fields.Take(txnInputOpcodeAt)
	return protocol.ControlOpcode(fields.U16()) == protocol.ControlTxnID
}

// Append appends frames that a leader stamped. Index, offset, term and time stay, and a segment starts exactly where
// the leader's does. Each frame is restamped with this log's own durable index, which recovery relies on.
//
// Ownership: frames holds whole frames that passed protocol.CheckStored; they are changed in place and not kept.
// Errors: those of Log.Append, or that a frame does not follow its predecessor. Frames before the one that failed
// may have been appended.
func (r *Replica) Append(frames []byte, sync bool) error {
	l := r.log
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkWritable(); err != nil {
		return err
	}
	if err := l.openActive(); err != nil {
		return l.refused(err)
	}
	r.bulk.Store(len(frames) >= folioSize)
	for len(frames) > 0 {
		size, records, err := r.nextRun(frames)
		if err != nil {
			return err
		}
		if !r.admits(frames[:size], records) {
			return l.noSpace()
		}
		first := frameAt(frames)
		if err := r.alignSegment(first); err != nil {
			return err
		}
		if err := l.makeHeadroom(records); err != nil {
			return l.refused(err)
		}
		l.SetTerm(first.Term())
		l.bufs = append(l.bufs[:0], frames[:size])
		entries := [1]Entry{{Run: protocol.Run{Bytes: frames[:size]}}}
		how := stamping{ts: first.Header().Timestamp(), term: first.Term(), mixed: true, copied: true}
		if _, err := l.put(entries[:], l.writtenMark(), int64(size), how, sync); err != nil {
			return err
		}
		frames = frames[size:]
	}
	return nil
}

// copiesInBulk reports whether the log is a follower's that gets large appends, as when it catches up. Writing zeros
// ahead of them would double the disk's work.
func (l *Log) copiesInBulk() bool {
	l.endMu.Lock()
	defer l.endMu.Unlock()
	return l.replica != nil && l.replica.bulk.Load()
}

// frameAt returns the frame at the start of b.
func frameAt(b []byte) protocol.Frame { return protocol.Frame(b[:protocol.HeaderOf(b).FrameSize()]) }

func startsSegment(f protocol.Frame) bool { return f.StampFlags()&protocol.StampSegmentStart != 0 }

// nextRun returns the size and the message count of the frames at the start of b that a follower can write in one
// append: those of one term and one segment. It refuses a frame whose index, offset, time or term does not continue the
// log, because recovery would take it for garbage and truncate it.
func (r *Replica) nextRun(b []byte) (size int, records uint64, err error) {
	end := r.log.writtenMark()
	first, before := frameAt(b), r.TermAt(end.Index)
	if startsSegment(first) {
		end.pos, end.ts = 0, 0
	}
	for size < len(b) {
		f := frameAt(b[size:])
		if size > 0 && (startsSegment(f) || f.Term() != first.Term()) {
			break
		}
		h := f.Header()
		size += len(f)
		if f.Index() != end.Index+1 || h.Offset() != end.Offset || h.Timestamp() < end.ts || f.Term() < max(before, 1) || end.pos+int64(size) > MaxSegmentBytes {
			return 0, 0, fmt.Errorf("storage: %s: %v does not follow index %d, offset %d, term %d", r.log.dir, f, end.Index, end.Offset, before)
		}
		records += uint64(h.RecordCount())
		end.End, end.ts = End{end.Offset + uint64(h.RecordCount()), f.Index()}, h.Timestamp()
	}
	return size, records, nil
}

// alignSegment makes a follower's segments begin at the same frames as the leader's, before f is appended. If f starts
// a segment on the leader, it starts one here. If f continues a segment that was already sealed here, such as by this
// replica as a former leader, it drops the empty last segment and reopens the sealed one. The caller holds mu.
func (r *Replica) alignSegment(f protocol.Frame) error {
	l := r.log
	v := l.view()
	end, list := v.written, v.segments
	switch {
	case startsSegment(f) && end.pos > 0:
		return l.refused(l.roll())
	case startsSegment(f) || end.pos > 0:
		return nil
	}
	// The frame continues the leader's segment, but the last segment here is empty. Reopen the one before it.
	n := len(list) - 2
	if n < 0 || list[n].gaps {
		return fmt.Errorf("storage: %s: %v continues a segment that was removed or compacted", l.dir, f)
	}
	s, err := v.acquire(list[n])
	if err != nil {
		return l.refused(err)
	}
	defer s.release()
	return l.truncateTo(s, mark{End: s.end.End, seg: s.segment, pos: s.end.size, ts: s.end.lastTS})
}
