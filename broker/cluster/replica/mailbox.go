package replica

import (
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
)

const (
	maxMailbox  = 4096     // messages that wait for one group; Raft repeats those beyond
	maxReceived = 64 << 20 // bytes of frames that wait for all groups
	minReceived = 4 << 20  // replaces maxReceived while the process is short of memory
)

// event is a set of reasons to run a group.
type event uint8

const (
	eventPoll event = 1 << iota // look at the log, the Writer and the state log
	eventTick
	eventUnfit // the reasons of some node changed
	eventStop
)

// mail is the content of a group's mailbox: all input that has arrived since the group last ran.
type mail struct {
	events   event
	messages []message
	calls    []func()
	peers    []meta.NodeID // whose reachability changed
}

// signal makes sure that the group runs again.
func (g *Group) signal(e event) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.signalLocked(e)
}

// signalLocked records an event in the mailbox, and queues the group for a worker unless it is queued, running or
// finished. A running group sees the event when its run ends, and queues itself again. The caller holds mu.
func (g *Group) signalLocked(e event) {
	g.mail.events |= e
	if !g.scheduled && !g.finished {
		g.scheduled = true
		g.n.queue.push(g)
	}
}

// poll makes the group run again, so that it notices a change outside its mailbox, such as a completed flush or a new
// append. It does not block.
func (g *Group) poll() { g.signal(eventPoll) }

// post has the group's worker call f. It reports false if the group has stopped.
func (g *Group) post(f func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.finished {
		return false
	}
	g.mail.calls = append(g.mail.calls, f)
	g.signalLocked(eventPoll)
	return true
}

// deliver puts a received message in the mailbox, or drops it if the mailbox is full, since Raft repeats lost messages.
// It schedules the group, except for an acknowledgement of frames that are already committed.
func (g *Group) deliver(m message) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.finished || len(g.mail.messages) >= maxMailbox {
		g.n.dropped.Add(1)
		g.n.discard(&m)
		return
	}
	if n := len(g.mail.messages); n == 0 || !g.mail.messages[n-1].join(&m) {
		g.mail.messages = append(g.mail.messages, m)
	}
	// An acknowledgement of committed frames needs no run of the group. Raft gets it with the next proposal or tick.
	if !g.scheduled && m.acknowledges(g.redundant.term) && m.index <= g.redundant.index {
		g.publishMatch(m.from, m.index)
		return
	}
	g.signalLocked(eventPoll)
}

// join merges the append next into the waiting append m, if next continues it and both together are small. The follower
// then handles both with one step of Raft and one write. It releases the body of next, and reports whether it merged
// them.
func (m *message) join(next *message) bool {
	bothAppends := m.kind == kindAppend && next.kind == kindAppend && m.body != nil && next.body != nil
	if !bothAppends {
		return false
	}
	// An append that starts below the commit index may be a repeat. Raft would ignore it together with the merged frames.
	if m.index < m.commit {
		return false
	}
	sameSender := m.from == next.from && m.term == next.term && m.flags == next.flags
	// In an append, extra is the term of its frames.
	continues := next.index == m.index+uint64(m.count) && uint64(next.logTerm) == m.extra && next.extra == m.extra
	fits := len(m.body.b)+len(next.body.b) <= inlineBytes
	if !sameSender || !continues || !fits {
		return false
	}
	m.body = m.body.grow(len(next.body.b))
	m.body.b = append(m.body.b, next.body.b...)
	m.count, m.commit = m.count+next.count, max(m.commit, next.commit)
	next.body.release()
	return true
}

// peerChanged notes in the mailbox that a node has come up or gone down, and has the group run. Several changes of one
// node count once, since the group then looks at the current state.
func (g *Group) peerChanged(node meta.NodeID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !slices.Contains(g.mail.peers, node) {
		g.mail.peers = append(g.mail.peers, node)
	}
	g.signalLocked(eventPoll)
}

// byteBudget bounds the memory of received frames that wait to be written. When the disk is slower than the network, it
// blocks the connection, which slows down the leaders.
type byteBudget struct {
	mu     sync.Mutex
	freed  sync.Cond
	used   int
	shared *clientmem.Account

	held atomic.Int64 // used, and the messages that wait in take
}

// CountMemoryIn makes received frames count against the memory of the process. They are delayed, and never refused.
func (n *Node) CountMemoryIn(process *clientmem.Budget) {
	n.inbox.mu.Lock()
	defer n.inbox.mu.Unlock()
	n.inbox.shared = process.Open(minReceived, n.inbox.held.Load, nil)
}

// full reports whether further received frames have to wait. That is so above maxReceived, or already above minReceived
// if the process is short of memory. The caller holds mu.
func (b *byteBudget) full() bool {
	return b.used > maxReceived || b.used > minReceived && b.shared.Short(0)
}

// take counts size bytes until give returns them. With wait, it first blocks while the budget is used up.
func (b *byteBudget) take(size int, wait bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.held.Add(int64(size))
	for wait && b.full() {
		b.freed.Wait()
	}
	b.used += size
}

// give returns size bytes that take has counted, and wakes the connections that wait for room.
func (b *byteBudget) give(size int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.used -= size
	b.held.Add(-int64(size))
	b.freed.Broadcast()
}

// buffer is pooled memory. Capacities are powers of two.
type buffer struct{ b []byte }

var bufferPools [23]sync.Pool // up to 4 MiB

// newBuffer returns an empty buffer with room for size bytes.
func newBuffer(size int) *buffer {
	class := bits.Len(uint(max(size, 256) - 1))
	if class >= len(bufferPools) {
		return &buffer{make([]byte, 0, size)}
	}
	if b, ok := bufferPools[class].Get().(*buffer); ok {
		return b
	}
	return &buffer{make([]byte, 0, 1<<class)}
}

// receivedBody returns a buffer with a received message's data, which is inline followed by body. It copies the data,
// because the transport reuses its memory. A body above peer.OwnedBody has memory of its own, and is kept without a
// copy.
func receivedBody(inline, body []byte) *buffer {
	if len(inline) == 0 && len(body) > peer.OwnedBody {
		return &buffer{body}
	}
	b := newBuffer(len(inline) + len(body))
	b.b = append(append(b.b, inline...), body...)
	return b
}

// grow returns a buffer with the bytes of b, which may be nil, and room for size more.
func (b *buffer) grow(size int) *buffer {
	if b == nil {
		return newBuffer(size)
	}
	if len(b.b)+size <= cap(b.b) {
		return b
	}
	larger := newBuffer(len(b.b) + size)
	larger.b = append(larger.b, b.b...)
	b.release()
	return larger
}

// release returns a buffer to the pool for its size. It accepts nil, and leaves a buffer that is too large for any pool
// to the garbage collector.
func (b *buffer) release() {
	if b == nil {
		return
	}
	if class := bits.Len(uint(cap(b.b) - 1)); class < len(bufferPools) {
		b.b = b.b[:0]
		bufferPools[class].Put(b)
	}
}
