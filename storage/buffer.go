package storage

import (
	"errors"
	"math"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/storage/redo"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const (
	pageBytes    = 4 << 10
	bufferBytes  = 64 << 10 // most bytes in the buffer of one segment
	bufferBudget = 8 << 20  // most bytes of all buffers of a store

	emptyBuffer = math.MaxInt64 // bufferedFile.from of an empty buffer
)

// pagePool is the memory of all write buffers of a store.
type pagePool struct {
	mu    sync.Mutex
	free  [][]byte
	taken int
}

// take appends n empty pages to list, or none if that would exceed the budget.
func (p *pagePool) take(list [][]byte, n int) (_ [][]byte, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.taken+n > bufferBudget/pageBytes {
		return list, false
	}
	p.taken += n
	reused := min(n, len(p.free))
	list, p.free = append(list, p.free[len(p.free)-reused:]...), p.free[:len(p.free)-reused]
	for range n - reused {
		list = append(list, make([]byte, 0, pageBytes))
	}
	return list, true
}

// give returns pages to the pool.
func (p *pagePool) give(list [][]byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.taken -= len(list)
	for _, page := range list {
		p.free = append(p.free, page[:0])
	}
}

// used is the memory that buffers hold, in bytes.
func (p *pagePool) used() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return int64(p.taken) * pageBytes
}

// bufferedFile is the file of an unsealed segment. Small appends may stay in a buffer in memory, which saves a system
// call for each. Every call that could observe those bytes first passes them to the kernel, so readers and sendfile see
// a normal file. Call drain before reading through another descriptor.
//
// Ownership: add requires the log's append lock; the other methods are safe for concurrent use.
type bufferedFile struct {
	vfs.File
	pool    *pagePool
	journal *sharedJournal
	from    atomic.Int64 // file position of the first buffered byte, or emptyBuffer; changed under mu
	lost    atomic.Bool  // Close dropped bytes

	// set under the append lock
	record      atomic.Uint64 // redo.Seq of the last buffered append that was journaled
	unjournaled atomic.Int64  // end position of the last buffered append that was not

	mu     sync.Mutex // held across the write
	pages  [][]byte
	size   int
	frozen bool // the buffer is no longer written
}

func newBufferedFile(f vfs.File, s *Store) *bufferedFile {
	b := &bufferedFile{File: f, pool: &s.pages, journal: &s.journal}
	b.from.Store(emptyBuffer)
	return b
}

// add buffers the size bytes of bufs, which belong at pos, directly after the bytes already buffered. It returns false
// if there is no room.
func (f *bufferedFile) add(bufs [][]byte, pos int64, size int) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.size+size > bufferBytes {
		return false
	}
	if n := (f.size+size+pageBytes-1)/pageBytes - len(f.pages); n > 0 {
		var ok bool
		if f.pages, ok = f.pool.take(f.pages, n); !ok {
			return false
		}
	}
	if f.size == 0 {
		f.from.Store(pos)
	}
	for _, b := range bufs {
		for len(b) > 0 {
			page := &f.pages[f.size/pageBytes]
			n := min(len(b), pageBytes-len(*page))
			*page, b, f.size = append(*page, b[:n]...), b[n:], f.size+n
		}
	}
	return true
}

// drain writes the buffered bytes to the file. After an error they stay buffered.
func (f *bufferedFile) drain() error {
	if f.from.Load() == emptyBuffer {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.size == 0 {
		return nil
	}
	if f.frozen {
		return ErrClosed
	}
	if _, err := f.File.WritevAt(f.pages, f.from.Load()); err != nil {
		return err
	}
	f.empty()
	return nil
}

// freeze drains the buffer for the last time, when the segment gives up this file. If the write fails, the bytes stay
// readable, but are never written later, because the file may have changed by then.
func (f *bufferedFile) freeze() error {
	err := f.drain()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.frozen = true
	return err
}

// empty returns the pages to the pool; mu is held.
func (f *bufferedFile) empty() {
	f.pool.give(f.pages)
	f.pages, f.size = f.pages[:0], 0
	f.from.Store(emptyBuffer)
}

// writeOut passes the buffered appends to the kernel, so that they survive a crash of the process. If the store's
// journal has a copy of all of them, it writes the journal instead and leaves the buffer alone, because one write of
// the journal serves all logs.
func (f *bufferedFile) writeOut() error {
	from := f.from.Load()
	if from == emptyBuffer {
		return nil
	}
	seq := redo.Seq(f.record.Load()) // also 0 while an append is between bufferAppend and journalAppend
	journaled := seq != 0 && from >= f.unjournaled.Load()
	if journaled && f.journal.write(seq) == nil {
		return nil
	}
	return f.drain()
}

// ReadAt reads the file as it will be once the buffer is written, taking the buffered part from memory. It first tries
// to pass those bytes to the kernel with writeOut, so that a reader does not get frames that a crash of the process
// would lose.
func (f *bufferedFile) ReadAt(p []byte, pos int64) (int, error) {
	if pos+int64(len(p)) <= f.from.Load() {
		return f.File.ReadAt(p, pos)
	}
	_ = f.writeOut() // the next flush tries that again, and reports the error
	start, end := f.copyBuffered(p, pos)
	if start > 0 {
		if n, err := f.File.ReadAt(p[:start], pos); err != nil {
			return n, err
		}
	}
	if end == len(p) {
		return end, nil
	}
	n, err := f.File.ReadAt(p[end:], pos+int64(end))
	return end + n, err
}

// copyBuffered fills p[start:end], which is the buffered part of a read at pos. The caller reads the rest without mu,
// so that appends do not wait for the disk.
func (f *bufferedFile) copyBuffered(p []byte, pos int64) (start, end int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	from := f.from.Load()
	start = int(min(max(from-pos, 0), int64(len(p))))
	for end = start; end < len(p); {
		at := pos + int64(end) - from
		if at >= int64(f.size) {
			break
		}
		end += copy(p[end:], f.pages[at/pageBytes][at%pageBytes:])
	}
	return start, end
}

// Fd returns the file's descriptor, such as for sendfile, after writing out the buffer so that the file has all bytes.
// If that write fails it returns no descriptor, and the caller falls back to ReadAt.
func (f *bufferedFile) Fd() (uintptr, bool) {
	if f.drain() != nil {
		return 0, false
	}
	return f.File.Fd()
}

func (f *bufferedFile) Sync() error {
	if err := f.drain(); err != nil {
		return err
	}
	return f.File.Sync()
}

func (f *bufferedFile) Truncate(size int64) error {
	if err := f.drain(); err != nil {
		return err
	}
	return f.File.Truncate(size)
}

// Close writes the buffered bytes and closes the file. If they cannot be written, they are discarded and lost is set,
// so that WriteStaged does not report them as stored. That happens only in a failed log.
func (f *bufferedFile) Close() error {
	err := f.drain()
	f.mu.Lock()
	f.lost.Store(err != nil)
	f.empty()
	f.mu.Unlock()
	return errors.Join(err, f.File.Close())
}
