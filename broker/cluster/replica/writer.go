package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// maxUncommitted is how many bytes of a partition may wait for their commit before messages are refused.
const maxUncommitted = 64 << 20

// The reasons why a leader takes no messages. They would not commit.
var (
	errNoQuorum          error = &protocol.Error{Code: protocol.NoQuorum, Detail: "a majority of the partition's replicas is unreachable"}
	errNoQuorumWithSpace error = &protocol.Error{Code: protocol.NoQuorum, Detail: "a majority of the partition's replicas is unreachable or on a full disk"}
	errReplicasFull            = fmt.Errorf("%w: too many of the partition's replicas are on full disks; see millrace cluster status", storage.ErrNoSpace)
)

// batch is the frames appended since the last proposal.
type batch struct {
	first, last uint64  // first is 0 if there are none
	size        int64   // bytes
	frames      *buffer // a copy of them; nil beyond inlineBytes
}

// barrier is one confirmation of leadership, shared by the calls that arrived before it began.
type barrier struct {
	number uint64 // Raft's read context
	index  uint64 // must be committed
	done   chan struct{}
	err    error
}

// finish gives err to all calls that wait for the barrier. It does nothing on a nil barrier, when none is pending.
func (b *barrier) finish(err error) {
	if b != nil {
		b.err = err
		close(b.done)
	}
}

// writer is the clusterapi.Writer through which the host appends to the log during one term. It writes on the caller's
// goroutine, and collects the frames in a batch that the group's worker then proposes to Raft.
type writer struct {
	g    *Group
	term uint32

	refusing    atomic.Bool           // appends are refused; set for good
	refusal     atomic.Pointer[error] // why messages are refused for now; nil = they are not
	replaceable atomic.Bool           // a voter on a fit node could take over and commit
	uncommitted atomic.Int64          // bytes
	busySince   atomic.Uint64         // 1 + the tick at which the append in progress began; 0 = none is
	replicated  atomic.Uint64
	gathering   atomic.Bool // the group runs again after a flush or commit, and proposes a small batch only then
	space       leaderSpace

	otherVoters []meta.Replica // guarded by mu; replaced, never changed

	appendMu sync.Mutex // held across an append. The group's worker never waits for it
	written  uint64     // guarded by appendMu

	mu           sync.Mutex
	batch        batch
	proposed     []batch // not committed yet; without frames
	committed    uint64
	closed       bool
	onCommit     func()
	barrier      *barrier // not begun yet
	filesChanged bool
	earlyAcks    earlyAcks
}

// Append implements clusterapi.Writer. It appends messages to the leader's log, from where the group replicates them.
// It waits while a backup has paused appends, and refuses messages that could not commit now. The second argument,
// which asks for a flush, is ignored, because every append is flushed.
func (w *writer) Append(entries []storage.Entry, _ bool) (storage.End, error) {
	w.g.n.awaitResume()
	if err := w.admit(w.refusal.Load()); err != nil {
		return storage.End{}, err
	}
	w.appendMu.Lock()
	defer w.unlock()
	return w.appendLocked(entries, false)
}

// admit returns why messages cannot be appended now, or nil: the term is ending, too many bytes already wait for
// replication, or the caller has passed a refusal. refusal is the group's reason why messages would not commit, such as
// a missing quorum, or nil.
func (w *writer) admit(refusal *error) error {
	switch waiting := w.uncommitted.Load(); {
	case w.refusing.Load():
		return clusterapi.ErrNotLeader
	case refusal != nil:
		return *refusal
	case waiting >= maxUncommitted:
		return &protocol.Error{Code: protocol.Throttled, Detail: "bytes of the partition that wait for replication",
			Actual: uint64(waiting), Limit: maxUncommitted, Setting: "uncommitted_bytes"}
	}
	return nil
}

// AppendMixed implements clusterapi.Writer. It appends entries that may include control records. Unlike Append, it is
// not refused for a missing quorum or a backlog, but only when the term is ending.
func (w *writer) AppendMixed(entries []storage.Entry, _ bool) (storage.End, error) {
	w.g.n.awaitResume()
	w.appendMu.Lock()
	defer w.unlock()
	return w.appendLocked(entries, true)
}

// unlock ends an append, and has the group run so that it proposes the new frames. That is skipped if the group is
// gathering a larger batch and this one can wait. The group runs even after a failed append, because its worker may
// have found appendMu taken and put off work.
func (w *writer) unlock() {
	w.appendMu.Unlock()
	if !w.gathering.Load() || !w.batchCanWait() {
		w.g.poll()
	}
}

// batchCanWait reports whether the frames that were appended but not proposed yet may wait to form a larger batch. They
// may not if they are already large, if the host acknowledges messages before their commit, or if the term is ending.
func (w *writer) batchCanWait() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.batch.size <= inlineBytes/2 && w.earlyAcks.closingRecord == nil && w.earlyAcks.onFlush == nil && !w.refusing.Load()
}

// appendLocked appends and adds the frames to the batch. It always asks for a flush, since nothing is visible before
// its commit.
func (w *writer) appendLocked(entries []storage.Entry, mixed bool) (end storage.End, err error) {
	if w.refusing.Load() {
		return end, clusterapi.ErrNotLeader
	}
	return w.put(entries, mixed)
}

// put appends even if the writer refuses appends, which finishAppends needs. It adds the frames to the batch,
// with a copy of their bytes while the batch is small, so that sending them needs no read. The caller holds appendMu.
func (w *writer) put(entries []storage.Entry, mixed bool) (end storage.End, err error) {
	// diskWait detects a hanging write by this time. The 1 is added because 0 means that no append is running.
	w.busySince.Store(1 + w.g.n.now.Load())
	if mixed {
		end, err = w.g.log.AppendMixed(entries, true)
	} else {
		end, err = w.g.log.Append(entries, true)
	}
	w.busySince.Store(0)
	// This disk has refused the write, and a voter on a fit node could take over (replaceable).
	if err != nil && w.g.n.noteRefusal(err) && w.replaceable.Load() && !errors.Is(err, storage.ErrFailed) {
		w.refusing.Store(true) // the term ends, and the client repeats its request at the successor
		return end, clusterapi.ErrNotLeader
	}
	if err != nil || end.Index == w.written {
		return end, err
	}
	size := 0
	for i := range entries {
		size += len(entries[i].Run.Bytes)
	}
	w.uncommitted.Add(int64(size))
	w.mu.Lock()
	defer w.mu.Unlock()
	b := &w.batch
	if b.first == 0 {
		b.first = w.written + 1
	}
	w.written, b.last = end.Index, end.Index
	if b.size += int64(size); b.size > inlineBytes {
		b.frames.release()
		b.frames = nil
		return end, nil
	}
	b.frames = b.frames.grow(size)
	for i := range entries {
		b.frames.b = append(b.frames.b, entries[i].Run.Bytes...)
	}
	return end, nil
}

// control returns one control record as an append.
func control(op protocol.ControlOpcode, body []byte) []storage.Entry {
	return []storage.Entry{{Run: protocol.Run{Bytes: protocol.AppendControl(nil, op, nil, body)}}}
}

// takeBatch returns the frames that were appended since the last call, for the group to propose. It remembers their
// size, so that advance can stop counting them as uncommitted.
func (w *writer) takeBatch() batch {
	w.mu.Lock()
	defer w.mu.Unlock()
	b := w.batch
	w.batch = (batch{})
	if b.first != 0 {
		w.proposed = append(w.proposed, batch{last: b.last, size: b.size})
	}
	return b
}

// idle reports whether no append is in progress. Once the writer refuses, none begins afterwards.
func (w *writer) idle() bool {
	if !w.appendMu.TryLock() {
		return false
	}
	defer w.appendMu.Unlock()
	return true
}

// advance records a new commit index, stops counting the batches up to it as uncommitted, and notifies the host.
func (w *writer) advance(index uint64) {
	w.mu.Lock()
	moved, notify := index > w.committed, w.onCommit
	w.committed = max(w.committed, index)
	n := 0
	for ; n < len(w.proposed) && w.proposed[n].last <= index; n++ {
		w.uncommitted.Add(-w.proposed[n].size)
	}
	w.proposed = slices.Delete(w.proposed, 0, n)
	w.mu.Unlock()
	if moved && notify != nil {
		notify()
	}
}

// close ends the writer's term. Further appends are refused, although one in progress may still complete. It fails the
// calls that wait for a barrier, and calls the host's OnCommit function a last time, so that the host notices the end.
func (w *writer) close() {
	w.refusing.Store(w.g.n.obeys(ruleCloseWriter))
	w.mu.Lock()
	waiting, notify := w.barrier, w.onCommit
	w.closed, w.barrier, w.onCommit = true, nil, nil
	w.mu.Unlock()
	waiting.finish(clusterapi.ErrDeposed)
	if notify != nil {
		notify()
	}
}

// Term implements clusterapi.Writer.
func (w *writer) Term() uint32 { return w.term }

// Committed implements clusterapi.Writer.
func (w *writer) Committed() (uint64, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed {
		return w.committed, clusterapi.ErrDeposed
	}
	return w.committed, nil
}

// OnCommit implements clusterapi.Writer.
func (w *writer) OnCommit(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.onCommit = f
}

// Barrier implements clusterapi.Writer. It returns nil once a majority has confirmed that this replica still leads, and
// everything written before the call is committed. Concurrent calls share one confirmation.
func (w *writer) Barrier(ctx context.Context) error {
	b := w.joinBarrier()
	if b == nil {
		return clusterapi.ErrDeposed
	}
	select {
	case <-b.done:
		return b.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// joinBarrier returns the next confirmation of leadership, which it creates if needed, and has the group run to begin
// it. A call never joins one that has begun, since that may have been confirmed before the call. It returns nil if the
// term has ended.
func (w *writer) joinBarrier() *barrier {
	w.mu.Lock()
	if w.barrier == nil && !w.closed {
		w.barrier = &barrier{done: make(chan struct{})}
	}
	b := w.barrier
	w.mu.Unlock()
	w.g.poll()
	return b
}

// takeBarrier returns the barrier that calls wait for, if any. Later calls get a new one.
func (w *writer) takeBarrier() *barrier {
	w.mu.Lock()
	defer w.mu.Unlock()
	b := w.barrier
	w.barrier = nil
	return b
}

// Replicated implements clusterapi.Writer. It returns the committed index that every responsive follower has, apart
// from those that wait for disk space.
func (w *writer) Replicated() uint64 { return w.replicated.Load() }

// Holders implements clusterapi.Writer. It returns the names of the nodes whose replicas durably hold the frame at
// index.
func (w *writer) Holders(index uint64) (names []string) {
	for _, m := range w.g.Status().Members {
		if m.Match >= index {
			names = append(names, w.g.n.cfg.NodeName(m.Node))
		}
	}
	return names
}

// FilesChanged implements clusterapi.Writer. The host calls it after it has changed the log's files outside Raft, such
// as by a checkpoint or compaction. The leader then announces a new version, and the followers copy the changes.
func (w *writer) FilesChanged() {
	w.mu.Lock()
	w.filesChanged = true
	w.mu.Unlock()
	w.g.poll()
}

func (w *writer) takeFilesChanged() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	changed := w.filesChanged
	w.filesChanged = false
	return changed
}
