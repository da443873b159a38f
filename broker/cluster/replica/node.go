package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/diskwatch"
)

// maxLeads is how many partitions replay their logs at a time.
const maxLeads = 8

// Transport carries messages and calls to other nodes; *peer.Net implements it.
type Transport interface {
	Send(to meta.NodeID, lane peer.Lane, op peer.Op, m peer.Message) bool
	Flush()
	Call(ctx context.Context, to meta.NodeID, op peer.Op, request []byte) ([]byte, error)
}

// Config holds the settings of a Node.
type Config struct {
	Store           *storage.Store
	Disk            *diskwatch.Disk // observes the calls of Store; nil = nothing does
	Self            meta.NodeID
	Transport       Transport
	ElectionTimeout time.Duration // ten ticks; default 1 s
	CopyRate        int64         // bytes per second that this node copies from others; 0 = no limit
	AdaptiveCopy    bool          // CopyRate is only the least, and is raised while that causes no congestion

	NodeName func(meta.NodeID) string // names nodes in traces; default: the id in hexadecimal
	OnError  func(error)              // failures that no caller waits for; must not block

	// OnCopy, if not nil, is told the result of each attempt to copy the files of a leader that can be reached. It
	// also gets nil when a copy that has failed is no longer needed.
	OnCopy func(meta.PartitionID, error)

	OnRebuilt func(meta.PartitionID) // a replica that replaced a copy on this node has caught up; must not block
	OnUnfit   func()                 // this node's Unfit changed; must not block
	OnFail    func(error)            // the disk has stopped a replica or the state log until the next start; must not block

	// Damaged reports whether another node has announced that its replica of a partition is damaged.
	Damaged func(meta.NodeID, meta.PartitionID) bool

	Lacks func(meta.Replica, meta.PartitionID, Wanted) bool // asks another node for Group.Lacks; false without an answer
}

// Stats are a node's counters.
type Stats struct {
	Elections       uint64 // campaigns that raised a term
	LeaderChanges   uint64 // terms in which this node became a leader
	FirstLeaders    uint64 // those of them in which the group had had no leader before
	Snapshots       uint64 // installed
	CopiedBytes     uint64 // of checkpoints and segments
	CopyRate        uint64 // bytes per second that were copied recently
	CopyLimit       uint64 // bytes per second that may be copied now; 0 = any
	DroppedMessages uint64 // not sent, invalid, or beyond a mailbox's limit
}

// Node runs the replicas of one data directory.
//
// Ownership: safe for concurrent use, except that Start, Stop and Remove of one group must not overlap.
type Node struct {
	cfg     Config
	state   *stateLog
	spawn   func(job func())
	omitted rule // set by the simulator only

	now     atomic.Uint64 // ticks since Open
	asleep  atomic.Int64  // groups that need no ticks
	leading chan struct{} // slots for calls of Lead
	turns   atomic.Uint64 // the next turn to give to an idle group; see idleTurn
	up      atomic.Pointer[map[meta.NodeID]bool]
	unfit   atomic.Pointer[map[meta.NodeID]Unfit] // replaced under mu
	queue   runQueue
	inbox   byteBudget
	copy    copyLimits

	assigned   [workers + spareWorkers]assignment
	progress   progress
	unhealthy  unhealthy
	suspended  atomic.Pointer[error]
	progressed atomic.Bool // a replica has stored something since the last TakeProgress

	unreadableVersion uint64 // owned by the ticker: the last one that the groups were told of

	elections, leaderChanges, firstLeaders, snapshots, copied, dropped atomic.Uint64

	paused atomic.Pointer[chan struct{}] // closed at the end of a Pause; nil = there is none

	mu     sync.RWMutex
	groups map[meta.PartitionID]*Group
	closed bool

	stop    chan struct{}
	running sync.WaitGroup
}

// Open reads the Raft state in the store's raft/ directory and starts a node without groups.
func Open(cfg Config) (*Node, error) {
	n, err := newNode(cfg)
	if err != nil {
		return nil, err
	}
	n.noteSpace() // before the first announcement
	n.queue.workers, n.queue.timer = workers, time.AfterFunc(roundPatience, n.onSlowRound)
	for i := range n.assigned {
		n.queue.unused = append(n.queue.unused, &n.assigned[i])
	}
	for range workers {
		n.startWorker()
	}
	n.running.Go(n.runTicker)
	return n, nil
}

// newNode returns a node without workers or a ticker. Open starts those, and the simulator supplies its own.
func newNode(cfg Config) (*Node, error) {
	if cfg.ElectionTimeout <= 0 {
		cfg.ElectionTimeout = time.Second
	}
	if cfg.NodeName == nil {
		cfg.NodeName = func(id meta.NodeID) string { return fmt.Sprintf("%016x", uint64(id)) }
	}
	if cfg.Disk == nil {
		cfg.Disk = diskwatch.New(cfg.Store.FS())
	}
	if cfg.OnFail == nil {
		cfg.OnFail = func(error) {}
	}
	if cfg.Lacks == nil {
		cfg.Lacks = func(meta.Replica, meta.PartitionID, Wanted) bool { return false }
	}
	if cfg.Damaged == nil {
		cfg.Damaged = func(meta.NodeID, meta.PartitionID) bool { return false }
	}
	state, err := recoverStateLog(cfg.Store, cfg.OnError)
	if err != nil {
		return nil, err
	}
	state.log.SetOptions(state.options(cfg.OnFail))
	n := &Node{cfg: cfg, state: state, groups: map[meta.PartitionID]*Group{}, stop: make(chan struct{})}
	n.spawn = func(job func()) { n.running.Go(job) }
	n.up.Store(&map[meta.NodeID]bool{cfg.Self: true})
	n.unfit.Store(&map[meta.NodeID]Unfit{})
	n.queue.ready.L, n.inbox.freed.L = &n.queue.mu, &n.inbox.mu
	n.copy.pacer.least, n.copy.pacer.adaptive = cfg.CopyRate, cfg.AdaptiveCopy && cfg.CopyRate > 0
	n.leading = make(chan struct{}, maxLeads)
	n.copy.mirrors, n.copy.snapshots = make(chan struct{}, maxMirrors), make(chan struct{}, maxSnapshots)
	return n, nil
}

// runTicker drives all timers of the node until Close: the ticks of the groups, and the checks of the disk.
func (n *Node) runTicker() {
	t := time.NewTicker(n.cfg.ElectionTimeout / electionTicks)
	defer t.Stop()
	for {
		select {
		case <-n.stop:
			return
		case <-t.C:
			n.tick()
			n.watchDisk()
			n.watchUnreadable()
			n.cfg.Transport.Flush() // for a worker that blocked after it sent a message
		}
	}
}

// tick advances the node's time, and sends a tick to every group that is awake. An idle (quiet) or failed group gets
// only one tick in quietTicks. Those are handed out in batches, once per election timeout, with each group's turn
// derived from its ID, so that the heartbeats of a batch share a write.
func (n *Node) tick() {
	now := n.now.Add(1)
	batchDue := now%electionTicks == 0
	n.mu.RLock()
	defer n.mu.RUnlock()
	if !batchDue && n.asleep.Load() == int64(len(n.groups)) {
		return
	}
	for id, g := range n.groups {
		if !g.asleep.Load() || batchDue && (now/electionTicks+id.Topic+uint64(id.Partition))%(quietTicks/electionTicks) == 0 {
			g.signal(eventTick)
		}
	}
}

// PeerChanged reports that a node became reachable or unreachable. Nodes start as unreachable. Idle groups send
// nothing, so every lost connection must be reported.
func (n *Node) PeerChanged(node meta.NodeID, up bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	next := map[meta.NodeID]bool{n.cfg.Self: true}
	for id := range *n.up.Load() {
		if id != node {
			next[id] = true
		}
	}
	if up {
		next[node] = true
	}
	n.up.Store(&next)
	for _, g := range n.groups {
		g.peerChanged(node)
	}
}

func (n *Node) reachable(node meta.NodeID) bool { return (*n.up.Load())[node] }

// Receive takes a nodeop.Raft message. It copies what it keeps, up to peer.OwnedBody. It blocks only for a message with
// frames, while too many of them wait to be written.
func (n *Node) Receive(from meta.NodeID, head, body []byte) {
	m, inline, err := decodeMessage(head)
	if err != nil {
		n.dropped.Add(1)
		n.report(fmt.Errorf("replica: message from node %s: %w", n.cfg.NodeName(from), err))
		return
	}
	g := n.Group(m.group)
	// The addressed replica does not run here, or was replaced. Raft repeats what is still needed.
	if g == nil || g.self != m.to {
		return
	}
	m.node = from
	if size := len(inline) + len(body); size > 0 {
		n.inbox.take(size, m.kind == kindAppend)
		m.body = receivedBody(inline, body)
	}
	g.deliver(m)
}

// discard releases the body of a received message, and with it the body's share of the node's limit on received frames.
func (n *Node) discard(m *message) {
	if m.body != nil {
		n.inbox.give(len(m.body.b))
		m.body.release()
		m.body = nil
	}
}

func (n *Node) report(err error) {
	if err != nil && n.cfg.OnError != nil {
		n.cfg.OnError(err)
	}
}

// Group returns a running group, or nil.
func (n *Node) Group(id meta.PartitionID) *Group {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return n.groups[id]
}

// Groups returns the running groups, in no particular order.
func (n *Node) Groups() []*Group {
	n.mu.RLock()
	defer n.mu.RUnlock()
	list := make([]*Group, 0, len(n.groups))
	for _, g := range n.groups {
		list = append(list, g)
	}
	return list
}

// Stats returns the node's counters.
func (n *Node) Stats() Stats {
	now := time.Now()
	return Stats{Elections: n.elections.Load(), LeaderChanges: n.leaderChanges.Load(), FirstLeaders: n.firstLeaders.Load(), Snapshots: n.snapshots.Load(),
		CopiedBytes: n.copied.Load(), CopyRate: n.copy.throughput.perSecond(now), CopyLimit: uint64(n.copy.pacer.limit(now)), DroppedMessages: n.dropped.Load()}
}

// Remove stops a group if it runs, and deletes its log in dir, the copies set aside and its Raft state. Repeating it does nothing. The
// replica's id must never be started again: its votes are forgotten.
func (n *Node) Remove(id meta.PartitionID, dir string) error {
	if g := n.Group(id); g != nil {
		n.report(g.Stop()) // the log is deleted, whatever its state
	}
	if err := n.cfg.Store.RemoveReplica(dir); err != nil {
		return err
	}
	if err := n.cfg.Store.FS().RemoveAll(AsideDir(id)); err != nil {
		return err
	}
	return n.state.forget(id)
}

// Close stops all groups and closes their logs. The store stays open.
func (n *Node) Close() error {
	n.mu.Lock()
	closed := n.closed
	n.closed = true
	n.mu.Unlock()
	if closed {
		return storage.ErrClosed
	}
	groups := n.Groups()
	for _, g := range groups {
		g.signal(eventStop)
	}
	errs := concurrent.Errors(groups, workers, (*Group).Stop)
	close(n.stop)
	n.queue.close()
	n.running.Wait()
	return errors.Join(slices.Concat(errs, []error{n.state.close()})...)
}
