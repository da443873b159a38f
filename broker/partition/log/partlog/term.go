package partlog

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/storage"
)

// term is the part of a Log that only a replicated one has.
type term struct {
	epoch    uint32      // reported to clients, in place of the log's own
	refusing atomic.Bool // the Writer has refused an append: a transfer has begun, or the term has ended
	files    sync.Mutex  // held while the log's files are changed, so that AfterFileChanges can wait for that
}

// Lead starts to use a replicated log for the term of w. epoch is the log epoch from the cluster's metadata.
func (l *Log) Lead(log *storage.Log, w clusterapi.Writer, epoch uint32) {
	l.Storage, l.writer, l.term = log, w, &term{epoch: epoch}
	l.visibleWhenDurable.Store(true)
}

// RaiseEpoch adds the number of failovers that may have lost acknowledged messages to the epoch that clients see, so
// that they can tell that offsets may have been reused. It must be called before the first request.
func (l *Log) RaiseEpoch(losses uint32) { l.term.epoch += losses }

// WakeCommitted wakes the waiters that the commit index has reached. It returns false if the term has ended.
func (l *Log) WakeCommitted() bool {
	index, closed := l.writer.Committed()
	if closed != nil {
		return false
	}
	l.durable.Wake(index)
	l.WakeReaders()
	return true
}

// NoteRefused records that an append was refused because the leadership is ending.
func (l *Log) NoteRefused() {
	if l.term != nil {
		l.term.refusing.Store(true)
	}
}

// AfterFileChanges runs f when nothing changes the files of a retired, replicated log any more.
func (l *Log) AfterFileChanges(f func()) {
	l.term.files.Lock()
	defer l.term.files.Unlock()
	f()
}

// Replication is the part of a clusterapi.Writer that does not append.
type Replication interface {
	Term() uint32
	Committed() (uint64, error)
	Replicated() uint64
	Holders(index uint64) []string
	FilesChanged()
}

// Replication describes the term and the followers.
func (l *Log) Replication() Replication { return l.writer }

// Replicated reports whether the partition belongs to a cluster, and this node has led it.
func (l *Log) Replicated() bool { return l.term != nil }

// Leaving reports whether the partition accepts no more appends because its leadership is ending or has ended.
func (l *Log) Leaving() bool { return l.term != nil && (l.term.refusing.Load() || l.Deposed()) }

// Deposed reports whether the term has ended.
func (l *Log) Deposed() bool {
	if l.term == nil {
		return false
	}
	_, closed := l.writer.Committed()
	return closed != nil
}

// ChangeFiles runs f, which seals, removes or writes files of the log. In a cluster it refuses once this node has
// stopped leading, and holds a lock for which Resign waits, because Raft then takes the files over. If f reports a
// change, replication is told that followers have something to copy.
func (l *Log) ChangeFiles(f func() (changed bool, err error)) error {
	if l.term != nil {
		l.term.files.Lock()
		defer l.term.files.Unlock()
		if l.gone.Load() != nil || l.Deposed() {
			return clusterapi.ErrNotLeader
		}
	}
	changed, err := f()
	if changed {
		l.writer.FilesChanged()
	}
	return err
}

// Seal seals the active segment.
func (l *Log) Seal() error {
	return l.ChangeFiles(func() (bool, error) { return false, l.Storage.Seal() })
}

// A compaction waits for at most followerWait for followers that lag, and checks every followerPoll.
const (
	followerWait = time.Second
	followerPoll = 5 * time.Millisecond
)

// AwaitFollowers gives the reachable followers time to store a frame after the last sealed segment. Compaction
// leaves out the segments that a follower still needs, and one is usually a little behind the commit index.
func (l *Log) AwaitFollowers(ctx context.Context) error {
	want := l.Storage.Sealed() + 1
	for waited := time.Duration(0); waited < followerWait && min(l.writer.Replicated(), l.Storage.Visible().Index) < want; waited += followerPoll {
		if err := concurrent.Sleep(ctx, followerPoll); err != nil {
			return err
		}
	}
	return nil
}
