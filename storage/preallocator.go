package storage

import (
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// preallocator preallocates space for active segments in the background, one at a time. A congested disk can hold it
// up, as it starts the write-back of its zeros. Appends then extend their files themselves.
type preallocator struct {
	store *Store

	mu     sync.Mutex // guards queue and closed
	work   *sync.Cond
	queue  []*segment
	closed bool

	worker sync.WaitGroup
}

func newPreallocator(s *Store) *preallocator {
	z := &preallocator{store: s}
	z.work = sync.NewCond(&z.mu)
	z.worker.Go(z.run)
	return z
}

// want asks the background worker to preallocate more space in s, after an append has found that due. A segment is
// queued only once, and never in a simulation, which runs nothing in the background.
func (z *preallocator) want(s *segment) {
	if z.store.opts.ParallelSyncs < 0 || !s.preallocQueued.CompareAndSwap(false, true) {
		return
	}
	z.mu.Lock()
	z.queue = append(z.queue, s)
	z.work.Signal()
	z.mu.Unlock()
}

// run takes one preallocation step for each queued segment, until the preallocator is closed. A full disk is not
// reported here, because an append reports it if it is affected.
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
		s := z.queue[0]
		z.queue = slices.Delete(z.queue, 0, 1)
		z.mu.Unlock()
		s.preallocQueued.Store(false)
		if err := s.log.view().preallocate(s); err != nil && !vfs.NoSpace(err) {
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

// preallocate extends the preallocated space of seg by one step, if its files are open; a segment that is no longer
// active ignores that. The space is filled with zeros only if producers wait for this file's own flushes, which zeros
// make faster. That is not so while the journal takes the flushes, or a follower catches up.
func (v view) preallocate(seg *segment) error {
	s, ok := v.acquireOpen(seg)
	if !ok {
		return nil
	}
	defer s.release()
	l := v.log
	zeroed, err := s.space.Step(s.file, appendPattern{Pos: v.written.pos, Now: l.store.opts.Now(), Limit: l.segmentBytes.Load(),
		Spare: l.store.spare(), Durable: l.durable.Load() && !l.store.journal.inUse() && !l.copiesInBulk()})
	l.store.count.zeroed.Add(uint64(zeroed))
	return err
}
