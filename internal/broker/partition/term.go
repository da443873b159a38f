package partition

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/base/sleep"
	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/storage"
)

// takeoverBytes bounds what a new leader replays: a replicated partition saves a checkpoint as soon as this much
// was appended since the last one.
const takeoverBytes = 64 << 20

// term is the part of a Partition that only a replicated one has.
type term struct {
	epoch     uint32   // reported to clients, in place of the log's own
	receiving longLock // held while dead letters are searched for and appended

	refusing atomic.Bool // the Writer has refused an append: a transfer has begun, or the term has ended

	files sync.Mutex // held while the log's files are changed, so that Resign can wait for that

	trimPending atomic.Bool // the segments of the last TRIM record may still exist
}

// Lead serves a replicated partition for the term of w. The log stays the caller's. epoch is the log epoch from the
// cluster's metadata.
func (p *Partition) Lead(log *storage.Log, w seam.Writer, epoch uint32) error {
	p.log, p.writer, p.term = log, w, &term{epoch: epoch, receiving: newLongLock()}
	p.visibleWhenDurable.Store(true)
	if err := p.restore(log); err != nil {
		p.Resign()
		return p.at(err)
	}
	p.takeOverAcks(w)
	p.applyReplicaAck()
	w.OnCommit(p.onCommit)
	p.onCommit() // in case w closed before that
	if p.term.trimPending.Load() {
		p.rt.urgent.Put(p)
	}
	return nil
}

// Resign retires a replicated partition. When it returns, nothing changes the log's files any more.
func (p *Partition) Resign() {
	p.Retire(seam.ErrNotLeader)
	p.compaction.End()
	p.term.files.Lock()
	defer p.term.files.Unlock()
	p.commits.Drop()
}

// onCommit wakes the waiters that the commit index has reached, or all of them when the term has ended.
func (p *Partition) onCommit() {
	index, closed := p.writer.Committed()
	if closed != nil {
		p.Retire(seam.ErrNotLeader)
		return
	}
	p.durable.Wake(index)
	p.tail.Wake(math.MaxUint64)
}

// Replicated reports whether the partition is served for a term of a cluster.
func (p *Partition) Replicated() bool { return p.term != nil }

// Barrier returns when an answer from the partition's memory is safe to send: this node was still the leader after
// the call began, and everything that the answer depends on is committed. A standalone partition returns at once.
func (p *Partition) Barrier(ctx context.Context) error {
	if p.log == nil {
		return p.unavailable()
	}
	if p.term == nil {
		return nil
	}
	if err := p.flush(ctx); err != nil {
		return p.at(err)
	}
	return nil
}

// leaving reports whether the partition accepts no more appends because its leadership is ending or has ended.
func (p *Partition) leaving() bool { return p.term != nil && (p.term.refusing.Load() || p.deposed()) }

// deposed reports whether the term has ended.
func (p *Partition) deposed() bool {
	if p.term == nil {
		return false
	}
	_, closed := p.writer.Committed()
	return closed != nil
}

// written returns the end that must be committed for the state in memory to be committed. After the term the log
// may have been truncated, so it returns an index that is never reached.
func (p *Partition) written() storage.End {
	end := p.log.Written()
	if p.deposed() {
		end.Index = math.MaxUint64
	}
	return end
}

// changeFiles runs f, which seals, removes or writes files of the log, unless the term has ended. f reports whether
// followers have something to copy.
func (p *Partition) changeFiles(f func() (changed bool, err error)) error {
	if p.term != nil {
		p.term.files.Lock()
		defer p.term.files.Unlock()
		if p.gone.Load() != nil || p.deposed() {
			return seam.ErrNotLeader
		}
	}
	changed, err := f()
	if changed {
		p.writer.FilesChanged()
	}
	return err
}

// seal seals the active segment.
func (p *Partition) seal() error {
	return p.changeFiles(func() (bool, error) { return false, p.log.Seal() })
}

// A compaction waits for at most followerWait for followers that lag, and checks every followerPoll.
const (
	followerWait = time.Second
	followerPoll = 5 * time.Millisecond
)

// awaitFollowers gives the reachable followers time to store a frame after the last sealed segment. Compaction
// leaves out the segments that a follower still needs, and one is usually a little behind the commit index.
func (p *Partition) awaitFollowers(ctx context.Context) error {
	want := p.log.Sealed() + 1
	for waited := time.Duration(0); waited < followerWait && min(p.writer.Replicated(), p.log.Visible().Index) < want; waited += followerPoll {
		if err := sleep.For(ctx, followerPoll); err != nil {
			return err
		}
	}
	return nil
}
