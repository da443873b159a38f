package storage

import (
	"sync"

	"github.com/millrace-mq/millrace/storage/ahead"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// preallocator preallocates space for active segments in the background, one at a time.
type preallocator struct {
	store *Store

	mu     sync.Mutex // guards queue and closed
	work   *sync.Cond
	queue  []*Log
	closed bool

	worker sync.WaitGroup
}

func newPreallocator(s *Store) *preallocator {
	z := &preallocator{store: s}
	z.work = sync.NewCond(&z.mu)
	z.worker.Go(z.run)
	return z
}

// want queues l for another preallocation step. l.preallocQueued keeps it from being queued twice.
func (z *preallocator) want(l *Log) {
	if z.store.opts.ParallelSyncs < 0 || !l.preallocQueued.CompareAndSwap(false, true) {
		return
	}
	z.mu.Lock()
	z.queue = append(z.queue, l)
	z.work.Signal()
	z.mu.Unlock()
}

func (z *preallocator) run() {
	for {
		z.mu.Lock()
		for len(z.queue) == 0 && !z.closed {
			z.work.Wait()
		}
		if z.closed {
			z.mu.Unlock()
			return
		}
		l := z.queue[0]
		z.queue = z.queue[:copy(z.queue, z.queue[1:])]
		z.mu.Unlock()
		l.preallocQueued.Store(false)
		if err := l.preallocate(); err != nil && !vfs.NoSpace(err) {
			z.store.noteError(err)
		}
	}
}

func (z *preallocator) close() {
	z.mu.Lock()
	z.closed = true
	z.work.Broadcast()
	z.mu.Unlock()
	z.worker.Wait()
}

// preallocate takes one preallocation step in the active segment. The caller ignores a full disk, which an append
// reports if it is affected.
func (l *Log) preallocate() error {
	end := l.writtenMark()
	seg := end.seg
	if seg == nil || seg.sealed.Load() != nil {
		return nil
	}
	if !seg.acquireOpen() {
		return nil
	}
	defer seg.release()
	zeroed, err := seg.space.Step(seg.file, ahead.Appends{Pos: end.pos, Now: l.store.opts.Now(), Limit: l.segmentBytes.Load(),
		Spare: l.store.spare(), Durable: l.durable.Load() && !l.store.journal.inUse() && !l.copiesInBulk()})
	l.store.count.zeroed.Add(uint64(zeroed))
	return err
}
