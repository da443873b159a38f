package storage

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/storage/vfs"
)

const (
	// reclaimFrom is the size in bytes from which a segment's space is freed in the background.
	reclaimFrom = 1 << 20

	// maxReclaims bounds the deleted files that wait, each with a descriptor.
	maxReclaims = 64

	// openGrace lets another process finish opening a file whose name it found just before the deletion.
	openGrace = 100 * time.Millisecond
)

// reclaimStep is how many bytes are freed at a time. It is a multiple of the largest folio, because a truncation within
// a page cache folio zeroes the rest of that folio, and a socket may still refer to those bytes after sendfile.
func reclaimStep() int64 {
	return 2048 * int64(os.Getpagesize())
}

// reclaimer frees the space of deleted segments. A file system does that in the call that drops the last reference to a
// file. For a large one, that call would hold the append lock and occupy the disk for hundreds of milliseconds.
//
// Durability: none is needed, because no manifest lists these files.
type reclaimer struct {
	store *Store
	queue chan deletedFile
	bytes atomic.Int64 // size of the files that are not closed yet

	isLastReference func(vfs.File) bool // the function of that name, except in tests

	mu sync.Mutex // orders additions to the queue against its last draining
}

// deletedFile is an open file without a name.
type deletedFile struct {
	vfs.File
	size      int64
	graceOver <-chan time.Time
}

func newReclaimer(s *Store) *reclaimer {
	return &reclaimer{store: s, queue: make(chan deletedFile, maxReclaims), isLastReference: isLastReference}
}

// remove deletes a segment's file of size bytes. For a large file it keeps a descriptor open, so that the name goes at
// once and the background worker frees the space gradually. A small file, or one whose space is needed now, is deleted
// in the normal way.
func (r *reclaimer) remove(fsys vfs.FS, name string, size int64) error {
	if size < reclaimFrom || r.urgent(size) {
		return fsys.Remove(name)
	}
	f, err := fsys.OpenWrite(name)
	if err != nil {
		return fsys.Remove(name)
	}
	if err = fsys.Remove(name); err == nil && r.add(deletedFile{f, size, time.After(openGrace)}) {
		return nil
	}
	return errors.Join(err, f.Close())
}

// urgent reports whether deleted files must be freed at once instead of gradually. That is so if the disk is nearly
// full, or if the waiting files, plus a new one of more bytes, exceed half of the free space. It is always so for a
// store in memory, in a simulation, and once the store has stopped.
func (r *reclaimer) urgent(more int64) bool {
	s := r.store
	scarce := s.lowSpace.Load() || uint64(r.bytes.Load()+more) > s.free.Load()/2
	return scarce || s.memory.size > 0 || s.opts.ParallelSyncs < 0 || s.stopped()
}

// add queues a file, unless the queue is full or the store is closed.
func (r *reclaimer) add(f deletedFile) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.store.stopped() || len(r.queue) == maxReclaims {
		return false
	}
	r.bytes.Add(f.size)
	r.queue <- f
	return true
}

// run frees the queued files one at a time. When the store stops, it closes the files that are left.
func (r *reclaimer) run() {
	for !r.store.stopped() {
		select {
		case f := <-r.queue:
			r.free(f)
		case <-r.store.stop:
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.queue) > 0 {
		r.free(<-r.queue)
	}
}

// free releases the space of one deleted file. It waits until another process that was just opening the file has done
// so. If no one else has the file, it then shrinks it in steps. Otherwise a backup or a hard link still needs the
// content, and the file is only closed.
func (r *reclaimer) free(f deletedFile) {
	select {
	case <-f.graceOver:
	case <-r.store.stop:
	}
	if r.isLastReference(f.File) {
		r.shrink(f)
	}
	r.store.noteError(f.Close())
	r.bytes.Add(-f.size)
}

// shrink truncates a deleted file from its end in steps, with a pause after each, so that publishes get their turn at
// the disk. It stops early if the space becomes urgent, and closing the file then frees the rest at once.
func (r *reclaimer) shrink(f deletedFile) {
	step := reclaimStep()
	for size := (f.size - 1) / step * step; size >= 0 && !r.urgent(0); size -= step {
		if spreadStep(r.store.opts.Now, func() error { return f.Truncate(size) }) != nil {
			return // closing frees the rest
		}
	}
}
