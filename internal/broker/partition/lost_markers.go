package partition

import (
	"errors"
	"io/fs"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// lossWatch tells the tracker where a replay passes records that are damaged, or that a repair has given up. It reads
// nothing unless the log has transactions. state.mu and producers.mu are held.
type lossWatch struct {
	part   *Partition
	log    *storage.Log
	frames *storage.FrameReader
	off    bool   // the replay fails at a loss, and another replica takes over
	from   uint64 // the index of the checkpoint
	last   uint64 // that of the last frame of the replay

	searched, found bool // for a loss anywhere after from
}

func (p *Partition) watchLosses(log *storage.Log, from uint64) *lossWatch {
	return &lossWatch{part: p, log: log, frames: log.FrameReader(), off: p.served.NeedsIntactLog(from), from: from, last: from}
}

// before is called ahead of each frame of the replay.
func (w *lossWatch) before(f protocol.Frame) error {
	first, end := w.last+1, f.Index()
	if f.Opcode() == protocol.ControlNoop && w.last > w.from { // it may stand for a marker
		first, end = w.last, end+1
	}
	if err := w.interruptIfLost(first, end); err != nil {
		return err
	}
	w.last = f.Index()

	tr := &w.part.producers.tracker
	if !tr.state.LacksBegin(f) {
		return nil
	}
	if _, end := f.Span(); end <= w.log.Compacted() { // compaction removes markers, and leaves only committed messages
		return nil
	}
	lost, err := w.beginMayBeLost()
	if lost {
		tr.lock().AssumeBegin(f)
		tr.unlock()
		w.part.state.saved.dirty = true
	}
	return err
}

// beginMayBeLost reports whether the replay may have missed a TXN_BEGIN record.
func (w *lossWatch) beginMayBeLost() (bool, error) {
	if w.from == 0 { // no checkpoint stands for the records that a trim or retention has removed
		if _, err := w.frames.Read(1); errors.Is(err, storage.ErrNoFrame) {
			return true, nil
		}
	}
	if w.off {
		return false, nil
	}
	return w.lostAnywhere()
}

// finish is called after the last frame.
func (w *lossWatch) finish() error {
	return w.interruptIfLost(w.last+1, w.log.Written().Index+1)
}

// interruptIfLost puts the open transactions in doubt if an index in [first, end) is lost.
func (w *lossWatch) interruptIfLost(first, end uint64) error {
	p := w.part
	tr := &p.producers.tracker
	if w.off || first >= end || !tr.state.AnyOpen() {
		return nil
	}
	if lost, err := w.lost(first, end); !lost {
		return err
	}
	interrupted := tr.lock().Interrupt(w.last)
	tr.unlock()
	for _, producer := range interrupted { // the commit of a later transaction must not apply their offsets
		p.groups.DropPending(producer)
	}
	p.state.saved.dirty = true
	return nil
}

// lostAnywhere reports whether a record after the checkpoint is lost. Those that retention has removed do not count.
func (w *lossWatch) lostAnywhere() (_ bool, err error) {
	if w.searched {
		return w.found, nil
	}
	first := w.from + 1
	if start := w.log.Start(); start > 0 {
		if f, err := w.frames.Offset(start); err == nil { // otherwise the search meets the error
			first = max(first, f.Index())
		}
	}
	w.searched = true
	w.found, err = w.lost(first, w.log.Written().Index+1)
	return w.found, err
}

// lost reports whether the log lacks an index in [first, end).
func (w *lossWatch) lost(first, end uint64) (bool, error) {
	announced := false // the previous frame is a TXN_RELAY record
	for index := first; index < end; index++ {
		f, err := w.frames.Read(index)
		_, damaged := errors.AsType[*storage.CorruptError](err)
		if damaged || errors.Is(err, storage.ErrNoFrame) || errors.Is(err, fs.ErrNotExist) {
			return true, nil
		}
		if err != nil {
			return false, err
		}
		// A repair puts a NOOP in the place of a segment's last record.
		if announced && f.Opcode() == protocol.ControlNoop && f.Header().Offset() <= w.log.Gaps() {
			return true, nil
		}
		announced = f.Opcode() == protocol.ControlTxnRelay
	}
	return false, nil
}
