package partlog

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// CommitTimeout bounds a wait for a commit on a replicated partition. The background loops serve all partitions,
// so one that has lost its quorum must not hold them up.
const CommitTimeout = 10 * time.Second

// VisibleWhenDurable reports whether readers get frames only after their commit.
func (l *Log) VisibleWhenDurable() bool { return l.visibleWhenDurable.Load() }

// ParkVisible parks w until the visible end moves. The caller must then check that it has not moved already.
func (l *Log) ParkVisible(w *wait.Waiter) (parked bool, err error) { return l.tail.Park(w, 0) }

// WakeReaders wakes all who wait for the visible end.
func (l *Log) WakeReaders() { l.tail.Wake(math.MaxUint64) }

// ParkFlushed parks w until WakeFlushed or the next commit. LeaveDurable undoes it.
func (l *Log) ParkFlushed(w *wait.Waiter) (parked bool, err error) { return l.durable.Park(w, 0) }

// WakeFlushed wakes the waiters of ParkFlushed.
func (l *Log) WakeFlushed() { l.durable.Wake(0) }

// EndWaits wakes all waiters of a retired partition.
func (l *Log) EndWaits() {
	l.tail.End()
	l.durable.End()
}

// WakeTail wakes the readers at the end of the log after an append. It does nothing if records become visible only when
// they are committed, because the commit wakes the readers then. With serve, a single reader is sent its messages on
// the caller's goroutine; see wait.List.Serve.
func (l *Log) WakeTail(serve bool) {
	if visible := !l.visibleWhenDurable.Load(); visible && serve {
		l.tail.Serve()
	} else if visible {
		l.tail.Wake(^uint64(0))
	}
}

// onDurable is called by a standalone log, with no lock held, after a flush or a failure. It wakes the requests that
// wait for the flushed records, and the readers if messages become visible only now. After a failure it wakes
// everybody, so that they see the error.
func (l *Log) onDurable(end storage.End) {
	if l.failed.Load() != nil {
		l.durable.Wake(^uint64(0))
		l.tail.Wake(^uint64(0))
		return
	}
	l.durable.Wake(end.Index)
	if l.visibleWhenDurable.Load() {
		l.tail.Wake(^uint64(0))
	}
}

// Written returns the end of what has been appended, which a request waits to see committed if its answer depends on
// the state in memory. Once this node has stopped leading, the log may have been truncated and written anew. The index
// is then one that is never reached, so that such a wait fails.
func (l *Log) Written() storage.End {
	end := l.Storage.Written()
	if l.Deposed() {
		end.Index = math.MaxUint64
	}
	return end
}

// DurableIndex returns the index up to which the log is committed. The error says why that will not advance any more:
// this node no longer leads, the disk has failed, or the partition was closed. The index is valid even then, so a
// waiter checks it first.
func (l *Log) DurableIndex() (uint64, error) {
	if l.Storage == nil {
		return 0, l.unavailable()
	}
	index, closed := l.writer.Committed()
	if closed != nil || l.term != nil && l.gone.Load() != nil {
		return index, l.At(clusterapi.ErrDeposed)
	}
	if failed := l.failed.Load(); failed != nil {
		return index, *failed
	}
	return index, l.Gone()
}

// AwaitDurable registers w to be woken when the log is committed up to index, without blocking. It reports false if
// that has already happened or never will, and the caller then checks DurableIndex. It checks after registering, so
// that a commit in between is not missed.
func (l *Log) AwaitDurable(w *wait.Waiter, index uint64) (parked bool, err error) {
	ok, err := l.durable.Park(w, index)
	if !ok || err != nil {
		return false, err
	}
	if now, err := l.DurableIndex(); now >= index || err != nil {
		return !l.durable.Leave(w), nil // if Leave fails, w is being woken
	}
	return true, nil
}

// LeaveVisible undoes ParkVisible. True means that Wake will not be called.
func (l *Log) LeaveVisible(w *wait.Waiter) bool { return l.tail.Leave(w) }

// LeaveDurable undoes AwaitDurable. True means that Wake will not be called.
func (l *Log) LeaveDurable(w *wait.Waiter) bool { return l.durable.Leave(w) }

// Waiters is the number of parked waiters.
func (l *Log) Waiters() int { return l.tail.Len() + l.durable.Len() }

// WaitDurable returns when index is committed.
func (l *Log) WaitDurable(ctx context.Context, index uint64) error {
	ctx, cancel := l.CommitContext(ctx)
	defer cancel()
	woken := make(chan struct{}, 1)
	w := &wait.Waiter{Wake: func() { woken <- struct{}{} }}
	for {
		now, err := l.DurableIndex()
		if now >= index {
			return nil
		}
		if err != nil {
			return err
		}
		parked, err := l.AwaitDurable(w, index)
		if err != nil {
			return err
		}
		if !parked {
			continue
		}
		select {
		case <-woken:
		case <-ctx.Done():
			l.LeaveDurable(w)
			return l.At(errors.Join(protocol.UnknownOutcome, ctx.Err()))
		}
	}
}

// AwaitCommit waits until index is committed, like WaitDurable. A standalone log flushes only on request, and nobody
// may have requested this index, as after a restart, so it first asks for the flush.
func (l *Log) AwaitCommit(ctx context.Context, index uint64) error {
	if l.term == nil && l.Storage.Durable().Index < index {
		l.Storage.RequestSync()
	}
	return l.WaitDurable(ctx, index)
}

// Flush returns when everything written before the call is committed.
func (l *Log) Flush(ctx context.Context) error {
	ctx, cancel := l.CommitContext(ctx)
	defer cancel()
	return l.writer.Barrier(ctx)
}

// Barrier returns when an answer from the partition's memory is safe to send: this node was still the leader after
// the call began, and everything that the answer depends on is committed. A standalone partition returns at once.
func (l *Log) Barrier(ctx context.Context) error {
	if l.Storage == nil {
		return l.unavailable()
	}
	if l.term == nil {
		return nil
	}
	if err := l.Flush(ctx); err != nil {
		return l.At(err)
	}
	return nil
}

// CommitContext limits ctx to CommitTimeout on a replicated partition.
func (l *Log) CommitContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if l.term == nil {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, CommitTimeout)
}

// ReadBarrier confirms, like Barrier, that this node is still the leader, for an answer that depends only on committed
// messages. Such an answer is still right if full disks keep newer records from being committed, so that case is not an
// error, and only sets blocked.
func (l *Log) ReadBarrier(ctx context.Context) (blocked bool, err error) {
	if err = l.Barrier(ctx); errors.Is(err, clusterapi.ErrBlocked) {
		return true, nil
	}
	return false, err
}
