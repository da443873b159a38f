package storage

import (
	"sync/atomic"
)

const (
	// writebackRange is the size of a range. It has whole folios, so that no append changes a page that is being written.
	writebackRange = 2 * folioSize

	// maxWritebacks bounds each queue. A range that does not fit is left to the checkpoint.
	maxWritebacks = 256
)

// writeback passes journaled appends to the disk a range at a time. Otherwise they would stay in the page cache until
// a checkpoint or a roll, and every flush of the journal would then wait behind all of them.
//
// Evenly loaded logs complete their ranges at the same time. To avoid a burst of writes, complete ranges wait, and
// become due at no more than twice the rate at which the journal takes bytes.
//
// Durability: none. StartWriteback can block while the disk is congested, but does not wait for the result, so the
// segment's next flush still gets any write error.
type writeback struct {
	journaled    atomic.Int64 // bytes
	waiting, due chan segmentRange
}

// segmentRange is writebackRange bytes of a segment.
type segmentRange struct {
	seg *segment
	pos int64
}

func newWriteback() *writeback {
	return &writeback{waiting: make(chan segmentRange, maxWritebacks), due: make(chan segmentRange, maxWritebacks)}
}

// appended records a journaled append of size bytes at pos in s. If that completes a range of the file, the range joins
// the waiting ones. For every half range that the journal takes in total, one waiting range becomes due, which spreads
// the writes over time. It never waits.
func (w *writeback) appended(s *segment, pos, size int64) {
	inFile := pos + size - bufferBytes // later bytes may be in the write buffer
	if passedMultiple(inFile, size, writebackRange) {
		end := inFile - inFile%writebackRange
		offerRange(w.waiting, segmentRange{s, end - writebackRange})
	}
	if passedMultiple(w.journaled.Add(size), size, writebackRange/2) {
		select {
		case r := <-w.waiting:
			offerRange(w.due, r)
		default:
		}
	}
}

// passedMultiple reports whether a total reached a positive multiple of unit with its last addition.
func passedMultiple(total, added, unit int64) bool { return total >= unit && total%unit < added }

// offerRange queues a range unless the queue is full. A range that is dropped is written by the next checkpoint
// instead.
func offerRange(queue chan<- segmentRange, r segmentRange) {
	select {
	case queue <- r:
	default:
	}
}

// forget drops the waiting ranges, whose segments the caller is about to flush.
func (w *writeback) forget() {
	for range len(w.waiting) {
		select {
		case <-w.waiting:
		default:
		}
	}
}

// run starts the write-back of ranges as they become due.
func (w *writeback) run(stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			return
		case r := <-w.due:
			r.start()
		}
	}
}

// start starts the write-back of a range, unless its segment has been sealed or closed since.
func (r segmentRange) start() {
	s, ok := r.seg.log.view().acquireOpen(r.seg)
	if !ok {
		return
	}
	defer s.release()
	if !s.sealed {
		_ = s.file.StartWriteback(r.pos, writebackRange) // only a hint: the flush decides
	}
}
