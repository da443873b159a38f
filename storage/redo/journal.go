package redo

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/storage/ends"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const (
	// writeAt is how many bytes may wait in memory before Add asks for a Write.
	writeAt = 512 << 10
	// maxPending bounds the bytes that wait in memory; Add refuses beyond it.
	maxPending = 4 << 20
	// growStep is the unit in which a file grows, in bytes, so that most flushes change no metadata.
	growStep = 128 << 10
	// eraseStep is how many bytes of zeros an erasure writes between two flushes.
	eraseStep = 1 << 20
)

var zeros [growStep]byte

// ErrStalled means that a write failed. The journal takes no records until that generation is released; the
// segments have to be written and flushed instead. Any other error of Write, Flush and Forget is final.
var ErrStalled = errors.New("journal write failed")

// Seq numbers the records of a Journal, from 1.
type Seq uint64

// Segment is what a Journal knows of one segment file.
//
// Ownership: one goroutine at a time.
type Segment struct {
	Path string // below the data directory

	generation Generation // in which it has a number
	number     uint32
}

// Receipt describes a record that was added.
type Receipt struct {
	Seq        Seq
	Generation Generation
	Write      bool // much waits in memory: the caller should call Write
	Rotate     bool // the file is nearly full
}

// Journal is the writing side.
//
// Ownership: safe for concurrent use; Rotate and Release belong to one goroutine. Locks are taken in the order
// syncMu, writeMu, mu.
type Journal struct {
	// immutable
	limit int64    // bytes of one file
	files [2]*file // by generation modulo 2

	written  atomic.Uint64 // Seq up to which the kernel has the records
	released atomic.Uint64 // Generation up to which the records are gone

	writes, bytes, syncs atomic.Uint64

	syncMu sync.Mutex // one fdatasync at a time; held across it

	writeMu sync.Mutex // one write at a time; held across it
	spare   []byte
	iov     [2][]byte

	mu        sync.Mutex // the fields below; held across I/O only by Rotate
	active    Generation // changed under writeMu too
	pending   []byte     // a batch whose head is not filled in
	used      [2]int64   // bytes of batches in each file, pending included
	added     Seq
	numbered  uint32 // segments of the active generation
	err       error  // why no record is taken
	stalledIn Generation
}

// file is one of the two files.
type file struct {
	vfs.File
	slot *ends.Slot // guarded by syncMu: how far the file was flushed

	// guarded by writeMu
	header
	end, flushed, size int64
	dirty              int64 // up to where the file may hold records, also released ones
}

// Create makes an empty journal of at most size bytes. Files that exist are reused; they must hold no record.
//
// Durability: the files and their names are durable when it returns nil.
func Create(fsys vfs.FS, size int64, table *ends.Table) (*Journal, error) {
	j := &Journal{limit: min(max(size, MinBytes), MaxBytes) / 2}
	var err error
	for i := 0; i < len(Names) && err == nil; i++ {
		if j.files[i], err = openFile(fsys, Names[i], table); err == nil {
			j.active = max(j.active, j.files[i].generation)
		}
	}
	// The generations continue above those of the reused files, all of which count as released.
	j.released.Store(uint64(j.active))
	j.active++
	for g := j.active; g < j.active+2 && err == nil; g++ {
		j.files[g%2].header, err = restart(j.files[g%2], g)
	}
	if err == nil {
		err = fsys.SyncDir(".")
	}
	if err != nil {
		return nil, errors.Join(err, j.Close())
	}
	return j, nil
}

// openFile opens or creates one of the journal's two files, reads its header, and takes its slot in ENDS if there is a
// table.
func openFile(fsys vfs.FS, name string, table *ends.Table) (*file, error) {
	h, err := fsys.OpenWrite(name)
	if errors.Is(err, fs.ErrNotExist) {
		h, err = fsys.Create(name)
	}
	if err != nil {
		return nil, err
	}
	f := &file{File: h, end: firstBatch, flushed: firstBatch}
	f.dirty, err = h.Size() // a reused file still has its released records
	if err == nil {
		f.header, _, err = readHeader(h)
	}
	if err == nil && table != nil {
		f.slot, err = table.Slot(name)
	}
	if err != nil {
		return nil, errors.Join(err, h.Close())
	}
	return f, nil
}

// Add copies the size bytes of bufs, which belong at pos of the segment, into a record. ok is false when the
// journal is full or has failed.
//
// Durability: none before Write, or Flush. Bounds: no I/O, and no allocation in a steady state.
func (j *Journal) Add(s *Segment, pos int64, bufs [][]byte, size int) (r Receipt, ok bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	room := j.limit - firstBatch - j.used[j.active%2] - int64(batchHead+2*recordHead+len(s.Path)+size)
	r.Rotate = room < j.limit/8
	if j.err != nil || room < 0 || len(j.pending)+size > maxPending {
		return r, false
	}
	// A segment's first record in a generation is preceded by its path, so that the others need only a number.
	if s.generation != j.active {
		j.numbered++
		s.generation, s.number = j.active, j.numbered
		j.begin(KindName, s.number, 0, len(s.Path))
		j.pending = append(j.pending, s.Path...)
	}
	j.begin(KindData, s.number, pos, size)
	for _, b := range bufs {
		j.pending = append(j.pending, b...)
	}
	r.Seq, r.Generation, r.Write = j.added, j.active, len(j.pending) >= writeAt
	return r, true
}

// begin starts a record of size bytes in the pending batch, and leaves room for the batch's head if it is the first. It
// counts the whole record against the active file; the caller appends the record's bytes. The caller holds mu.
func (j *Journal) begin(k Kind, segment uint32, pos int64, size int) {
	before := len(j.pending)
	if before == 0 {
		j.pending = append(j.pending, zeros[:batchHead]...)
	}
	j.pending = appendRecordHead(j.pending, k, segment, pos, size)
	j.used[j.active%2] += int64(len(j.pending) - before + size)
	j.added++
}

// Forget durably voids the records of the segments in dir, which must be durable themselves. Its record may
// exceed the size of the file.
func (j *Journal) Forget(dir string) error {
	j.mu.Lock()
	if j.err == nil {
		j.begin(KindForget, 0, 0, len(dir))
		j.pending = append(j.pending, dir...)
	}
	err := j.err
	j.mu.Unlock()
	if err != nil {
		return err
	}
	return j.Flush()
}

// Write returns nil when the kernel has the records up to seq. It writes all that wait, with one call.
func (j *Journal) Write(seq Seq) error {
	if Seq(j.written.Load()) >= seq {
		return nil
	}
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	if Seq(j.written.Load()) >= seq {
		return nil
	}
	j.mu.Lock()
	batch, added, err := j.pending, j.added, j.err
	j.pending = j.spare[:0]
	j.mu.Unlock()
	j.spare = batch
	if err != nil {
		return err
	}
	if err = j.write(batch, added); err != nil {
		j.mu.Lock()
		defer j.mu.Unlock()
		return j.stall(err)
	}
	return nil
}

// write appends a batch, whose last record has the number last, to the active file. If the file has to grow, the same
// call adds zeros up to the next growStep, so that the following flushes need not change the file's size. The caller
// holds writeMu.
func (j *Journal) write(batch []byte, last Seq) error {
	if len(batch) == 0 {
		return nil
	}
	f := j.files[j.active%2]
	f.sealBatch(batch, f.end, f.flushed)
	end, size := f.end+int64(len(batch)), f.size
	if end > size {
		size = max(end, min(end+growStep-end%growStep, j.limit))
	}
	f.dirty = max(f.dirty, end)
	j.iov = [2][]byte{batch}
	if size > f.size {
		j.iov[1] = zeros[:size-end]
	}
	if _, err := f.WritevAt(j.iov[:], f.end); err != nil {
		return err
	}
	f.end, f.size = end, size
	j.written.Store(uint64(last))
	j.writes.Add(1)
	j.bytes.Add(uint64(len(batch)))
	return nil
}

// stall stops the journal from taking records after a failed write. Unlike fail, it is temporary: the journal works
// again once the active generation is released. mu is held.
func (j *Journal) stall(why error) error {
	if j.err == nil {
		j.err, j.stalledIn = fmt.Errorf("%w: %w", ErrStalled, why), j.active
	}
	return j.err
}

// fail stops the journal for good.
func (j *Journal) fail(why error) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.err, j.stalledIn = fmt.Errorf("journal: %w", why), 0
	return j.err
}

// Flush returns nil when every record that was added before the call is durable or released. It flushes both files,
// since the older one may have unflushed records after a Rotate. It records in ENDS how far each is flushed, so that a
// reader can tell a lost end of the journal from a torn write.
func (j *Journal) Flush() error {
	j.syncMu.Lock()
	defer j.syncMu.Unlock()
	if err := j.Write(math.MaxUint64); err != nil {
		return err
	}
	for _, f := range j.files {
		j.writeMu.Lock()
		end, flushed, salt := f.end, f.flushed, f.salt
		j.writeMu.Unlock()
		if end == flushed {
			continue
		}
		j.syncs.Add(1)
		if err := f.Sync(); err != nil {
			return j.fail(fmt.Errorf("%w: %w", errSync, err))
		}
		j.writeMu.Lock()
		f.flushed = end
		j.writeMu.Unlock()
		if err := f.slot.Set(ends.End{Offset: salt, Index: uint64(end)}); err != nil {
			j.mu.Lock()
			defer j.mu.Unlock()
			return j.stall(err)
		}
	}
	return nil
}

// Rotate continues in the other file, unless that is still in use. It returns the generation that can be
// released once its segments are durable; ok is false when the journal has failed, or is empty and has no released
// record left to erase.
func (j *Journal) Rotate() (g Generation, ok bool) {
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	j.mu.Lock()
	defer j.mu.Unlock()
	switch {
	// The journal has failed for good. A stalled one rotates, because releasing its generation ends the stall.
	case j.err != nil && j.stalledIn == 0:
		return 0, false
	case j.Holds(j.active - 1): // the other file has to be released first
		return j.active - 1, true
	case j.used[j.active%2] == 0 && j.err == nil && j.erased():
		return 0, false
	}
	if j.err == nil {
		if err := j.write(j.pending, j.added); err != nil {
			_ = j.stall(err) // Write and Flush return it
		}
	}
	j.pending, j.numbered = j.pending[:0], 0 // each generation numbers its segments afresh
	j.active++
	return j.active - 1, true
}

// erased reports whether the files hold nothing but their headers and zeros. The caller holds writeMu.
func (j *Journal) erased() bool { return max(j.files[0].dirty, j.files[1].dirty) <= firstBatch }

// Release durably drops the records of the generation that Rotate returned, whose segments the caller has flushed. The
// file gets a new header, and is then free for reuse. If a write had stalled the journal in that generation, the
// journal takes records again. Release also erases what is left of the file's earlier generations. After an error, the
// next Rotate and Release continue the work.
func (j *Journal) Release(g Generation) error {
	f := j.files[g%2]
	j.writeMu.Lock()
	end, dirty := f.end, f.dirty
	j.writeMu.Unlock()
	if err := j.drop(g); err != nil {
		return err
	}

	// A message that was removed from its log must not stay here. The file's next generation overwrites or erases the
	// records of this one, so a busy journal writes few zeros. Nothing else writes the file before the next Rotate.
	if err := j.erase(f, end, dirty); err != nil {
		return fmt.Errorf("erase old records: %w", err)
	}
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	f.dirty = end
	return nil
}

// erase durably overwrites a range of a released file with zeros. It flushes in steps and without syncMu, so that no
// Flush has to write the zeros, or waits behind many of them.
func (j *Journal) erase(f *file, from, to int64) error {
	if from >= to {
		return nil
	}
	size, err := f.Size()
	if err != nil {
		return err
	}
	to = min(to, size) // a write to a full disk may have ended early, and the file must not grow there
	for pos := from; pos < to; {
		for stop := min(pos+eraseStep, to); pos < stop; {
			n, err := f.WriteAt(zeros[:min(growStep, stop-pos)], pos)
			if err != nil {
				return err
			}
			pos += int64(n)
		}
		if err := f.Sync(); err != nil {
			return j.fail(fmt.Errorf("%w: %w", errSync, err))
		}
	}
	return nil
}

// drop gives the file of a generation a new header, which voids its records.
func (j *Journal) drop(g Generation) error {
	j.syncMu.Lock()
	defer j.syncMu.Unlock()
	f := j.files[g%2]
	h, err := restart(f, g+2)
	if errors.Is(err, errSync) {
		return j.fail(err)
	}
	if err != nil {
		return err
	}
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	f.header, f.end, f.flushed = h, firstBatch, firstBatch
	j.mu.Lock()
	defer j.mu.Unlock()
	j.used[g%2] = 0
	j.released.Store(uint64(g))
	if j.stalledIn == g {
		j.err, j.stalledIn = nil, 0
		j.written.Store(uint64(j.added))
	}
	return nil
}

// Holds tells whether records of that generation may still be replayed.
func (j *Journal) Holds(g Generation) bool { return g > Generation(j.released.Load()) }

// Stats are the counters of a Journal.
type Stats struct {
	Used    int64 // bytes that are not released
	Stalled bool
	Writes  uint64
	Bytes   uint64 // written
	Syncs   uint64
}

// Stats returns the numbers.
func (j *Journal) Stats() Stats {
	j.mu.Lock()
	defer j.mu.Unlock()
	return Stats{Used: j.used[0] + j.used[1], Stalled: j.stalledIn != 0, Writes: j.writes.Load(), Bytes: j.bytes.Load(), Syncs: j.syncs.Load()}
}

// Close closes the files. It writes nothing, and leaves them for the next start.
func (j *Journal) Close() (err error) {
	j.syncMu.Lock()
	defer j.syncMu.Unlock()
	j.writeMu.Lock()
	defer j.writeMu.Unlock()
	_ = j.fail(fs.ErrClosed) // later calls return it
	for _, f := range j.files {
		if f != nil {
			err = errors.Join(err, f.Close())
		}
	}
	return err
}

// Remove removes the files of a journal that is not needed any more, and their entries in table.
func Remove(fsys vfs.FS, table *ends.Table) error {
	for _, name := range Names {
		if table.Of(name) != (ends.End{}) {
			slot, err := table.Slot(name)
			if err = errors.Join(err, slot.Release()); err != nil {
				return err
			}
		}
		if err := fsys.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
