package storage

import (
	"errors"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// skippedIndexes is how many indexes ContinueAlone leaves out. The gap must fit the 32 bits that a segment's index file
// has for an index.
const skippedIndexes = 1 << 31

// ContinueAlone prepares the log to continue without the other replicas, which may have had more frames. Everything in
// it counts as committed. It appends a compacted segment that holds one NOOP record of the given term and skips 2^31
// indexes, so that no index of a lost frame is used again: clients hold indexes as tickets. Offsets continue without a
// gap. It does nothing if the log's last frame already has that term or a later one.
//
// Durability: after a crash the log has the segment or not; it has it once ContinueAlone returns nil.
func (r *Replica) ContinueAlone(term uint32) error {
	l := r.log
	if r.TermAt(l.Written().Index) >= term {
		return nil
	}
	r.SetCommitted(l.Written().Index)
	if err := r.InstallCheckpoint(); err != nil {
		return err
	}
	r.incoming.Store(0) // a checkpoint that is still not installed covers frames that this log never got
	if err := errors.Join(l.fs.RemoveAll(incomingDir), l.fs.SyncDir("."), l.Seal()); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkWritable(); err != nil {
		return err
	}
	if err := l.openActive(); err != nil { // the active segment is empty
		return err
	}
	if err := l.leaveJournal(); err != nil {
		return err
	}
	// Write the segment with the NOOP record, and put it in place of the empty active one.
	end := l.writtenMark()
	noop := protocol.Frame(protocol.AppendControl(nil, protocol.ControlNoop, nil, nil))
	stamp := protocol.Stamp{Timestamp: max(end.ts, 1), Offset: end.Offset, Index: end.Index + skippedIndexes, Term: term, SettledLag: 1}
	stamp.Apply(noop)
	e := segmentEntry{Base: end.Offset, FirstIndex: end.Index + 1, Sealed: true, Gaps: true, Size: int64(len(noop)),
		EndOffset: end.Offset, EndIndex: stamp.Index, FirstTS: stamp.Timestamp, LastTS: stamp.Timestamp}
	if err := vfs.MakeDir(l.fs, path.Dir(partName(&e))); err != nil {
		return err
	}
	if err := sealed.WriteFile(l.fs, partName(&e), noop); err != nil {
		return err
	}
	moved, err := r.moveIn([]segmentEntry{e}, 1)
	if err != nil {
		return err
	}
	old := l.segments()
	l.gaps.Store(end.Offset)
	l.SetTerm(term)
	terms := append(r.saved(l.files.Load(), end.Index).Terms, termStart{Index: stamp.Index, Term: term})
	after := mark{End: End{end.Offset, stamp.Index}, ts: stamp.Timestamp}
	if err := l.replaceTail(slices.Concat(old[:len(old)-1], moved), after, terms); err != nil {
		return err
	}
	return errors.Join(l.buildIndexes(moved), l.fs.Remove(incomingDir))
}
