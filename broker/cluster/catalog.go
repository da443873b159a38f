package cluster

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// leaderPatience is how many election timeouts a request waits for a leader before it is refused.
const leaderPatience = 2

// catalog is this node's copy of the metadata.
type catalog struct {
	mu     sync.RWMutex
	state  *meta.State
	former []meta.Node // removed nodes, of which the state keeps only the ids

	applied  atomic.Uint64 // index up to which the broker has seen the changes
	caughtUp atomic.Bool   // a Sync has succeeded
	progress signal        // applied or the writer changed

	writer   atomic.Pointer[clusterapi.Writer] // nil unless this node leads the metadata group
	proposer chan struct{}                     // capacity 1: held from placing a command until it is applied
}

func (c *catalog) init(s *meta.State) { c.state, c.proposer = s, make(chan struct{}, 1) }

// read calls f with the state, which f must not keep.
func (n *Node) read(f func(*meta.State)) {
	n.catalog.mu.RLock()
	defer n.catalog.mu.RUnlock()
	f(n.catalog.state)
}

// Nodes returns the members.
func (n *Node) Nodes() (nodes []meta.Node) {
	n.read(func(s *meta.State) { nodes = s.Nodes() })
	return nodes
}

// topics returns all topics in this node's metadata.
func (n *Node) topics() (topics []*meta.Topic) {
	n.read(func(s *meta.State) { topics = s.Topics() })
	return topics
}

// member returns a node's record. That of an unknown node has only the id.
func (n *Node) member(id meta.NodeID) meta.Node {
	nodes := n.Nodes()
	if i := slices.IndexFunc(nodes, func(m meta.Node) bool { return m.ID == id }); i >= 0 {
		return nodes[i]
	}
	return meta.Node{ID: id}
}

// Topic returns this node's copy of a topic, or nil.
func (n *Node) Topic(name string) (t *meta.Topic) {
	n.read(func(s *meta.State) { t = s.Topic(name) })
	return t
}

// HasTopic implements clusterapi.Cluster.
func (n *Node) HasTopic(id uint64) (has bool) {
	n.read(func(s *meta.State) { has = s.TopicByID(id) != nil })
	return has
}

// metaHost takes the leadership of the metadata group.
type metaHost struct{ *Node }

// Lead implements replica.Host. It is called when this node has become the leader of the metadata group. It makes the
// writer available for proposals and the log for snapshots, and announces the leadership to the other nodes.
func (h metaHost) Lead(p meta.PartitionID, log *storage.Log, w clusterapi.Writer) error {
	h.applier.snapshots.setLog(log)
	w.OnCommit(h.catalog.progress.notify)
	h.catalog.writer.Store(&w)
	h.tenures.begin(p, w)
	h.leaders.announce(p, w.Term())
	h.log.Info("this node leads the metadata group", "term", w.Term())
	return nil
}

// Resign implements replica.Host. It undoes Lead when this node no longer leads the metadata group.
func (h metaHost) Resign(p meta.PartitionID) {
	h.tenures.end(p)
	h.leaders.withdraw(p)
	h.catalog.writer.Store(nil)
	h.applier.snapshots.setLog(nil)
}

// Propose commits a command exactly once, and returns after this node's broker has seen the change. The deletion
// of a topic and a change of its schema also wait for the other nodes.
//
// Errors: the command's refusal; protocol.NoQuorum if it had no effect; protocol.UnknownOutcome if it may have.
func (n *Node) Propose(ctx context.Context, c meta.Command) error {
	c.Request = rand.Uint64() | 1
	if a := binding.AttemptOf(ctx); a.Request != 0 {
		c.Attempt = a
	}
	index, err := n.askIndex(ctx, nodeop.Propose, c.Encode())
	if err != nil {
		return err
	}
	if err := n.awaitApplied(ctx, index, nil); err != nil {
		return &protocol.Error{Code: protocol.UnknownOutcome, Detail: "the change is committed, but this node has not applied it yet"}
	}
	// Wait for the other nodes, because each can accept messages as before until it has applied the change.
	if c.DeleteTopic != nil || c.SetSchema != nil {
		n.awaitEverywhere(ctx, index, leaderPatience*n.options.ElectionTimeout)
	}
	return nil
}

// awaitEverywhere waits, for at most limit, until the reachable nodes have applied the metadata up to an index.
func (n *Node) awaitEverywhere(ctx context.Context, index uint64, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	request, nodes := binary.BigEndian.AppendUint64(nil, index), n.Nodes()
	concurrent.Each(nodes, len(nodes), func(node meta.Node) {
		_, _ = n.net.Call(ctx, node.ID, nodeop.Await, request) // a node that is down or slow applies the change later
	})
}

// Sync returns when this node has applied every metadata change that was committed before the call. The first success
// also marks the node as caught up, and wakes keepLevel, because only then does the node know all members and their
// releases.
//
// Errors: protocol.NoQuorum.
func (n *Node) Sync(ctx context.Context) error {
	index, err := n.askIndex(ctx, nodeop.Sync, nil)
	if err == nil {
		err = n.awaitApplied(ctx, index, nil)
	}
	if err == nil {
		if !n.catalog.caughtUp.Swap(true) {
			n.upgrade.changed.notify()
		}
	} else if !errors.Is(err, protocol.NoQuorum) {
		// Sync changes nothing, so every failure gets the same retriable code.
		err = &protocol.Error{Code: protocol.NoQuorum, Detail: "this node cannot bring its metadata up to date: " + protocol.AsError(err).Detail}
	}
	return err
}

// askIndex sends a request to the metadata leader, and returns the log index with which it replies.
func (n *Node) askIndex(ctx context.Context, op peer.Op, request []byte) (uint64, error) {
	reply, err := n.askLeader(ctx, meta.Group, op, request)
	if err != nil {
		return 0, err
	}
	if len(reply) != 8 {
		return 0, errMalformed
	}
	return binary.BigEndian.Uint64(reply), nil
}

// askLeader sends a request to a group's leader, and sends it again while the leader is unknown or changes, for up to
// leaderPatience election timeouts. The request must be safe to repeat. The error is UNKNOWN_OUTCOME if an unanswered
// attempt may have taken effect. A definite refusal of a proposal is returned instead of that, because it proves that
// no attempt did.
func (n *Node) askLeader(ctx context.Context, p meta.PartitionID, op peer.Op, request []byte) (reply []byte, err error) {
	search, cancel := context.WithTimeout(ctx, leaderPatience*n.options.ElectionTimeout)
	defer cancel()
	defer context.AfterFunc(n.life, cancel)()
	var refusal error
	err = leadercall.Policy{}.Retry(search, leadercall.Repeatable, func() error {
		leader, err := n.leaders.await(search, p)
		if err == nil {
			reply, err = n.callLeader(ctx, p, leader, op, request)
		}
		switch {
		case errors.Is(err, protocol.NotLeader):
			return &protocol.Error{Code: protocol.NoQuorum, Detail: "no leader was found", Hint: "see millrace cluster status"}
		// A success needs no translation, and neither does an error after which Retry sends the request again.
		case err == nil, leadercall.NotSent(err):
		case leadercall.Unanswered(err), errors.Is(err, protocol.Timeout), ctx.Err() != nil:
			return &protocol.Error{Code: protocol.UnknownOutcome, Detail: "the leader did not confirm the request: " + protocol.AsError(err).Detail}
		case op == nodeop.Propose && refusesCommand(err):
			refusal = err
		}
		return err
	})
	return reply, cmp.Or(refusal, err)
}

// refusesCommand reports whether a leader's answer to a proposal shows that no attempt took effect. servePropose checks
// a command only after it has found that the command is not applied.
func refusesCommand(err error) bool {
	switch protocol.AsError(err).Code {
	case protocol.Throttled, protocol.Unsupported: // the leader may not have read the command
		return false
	case protocol.StorageFailed, protocol.Internal: // it may have written the command
		return false
	}
	return true
}

// awaitApplied waits until this node's broker has seen the metadata changes up to a log index. A leader that waits for
// a command of its own passes its writer as w; other callers pass nil. The wait then fails if the node loses the
// leadership before the index is committed, because a later leader may put another command there.
func (n *Node) awaitApplied(ctx context.Context, index uint64, w clusterapi.Writer) error {
	for {
		progress := n.catalog.progress.next()
		applied := n.catalog.applied.Load()
		if w != nil {
			committed, err := w.Committed()
			if err != nil && committed < index {
				return clusterapi.ErrDeposed
			}
			// An index counts only once this leader has committed it, because a later leader's frame may have the same index.
			applied = min(applied, committed)
		}
		if applied >= index {
			return nil
		}
		select {
		case <-progress:
		case <-ctx.Done():
			return ctx.Err()
		case <-n.life.Done():
			return clusterapi.ErrDeposed
		}
	}
}

// confirmLeadership checks with a majority that this node still leads the metadata group, since a deposed leader may
// not know of its successor yet. It returns the group's writer, and a commit index that covers every change committed
// before the call.
func (n *Node) confirmLeadership(ctx context.Context) (clusterapi.Writer, uint64, error) {
	w := n.catalog.writer.Load()
	if w == nil {
		return nil, 0, clusterapi.ErrNotLeader
	}
	if err := (*w).Barrier(ctx); err != nil {
		return nil, 0, clusterapi.ErrNotLeader
	}
	index, _ := (*w).Committed() // the last index that it saw committed is current, even if it was closed since
	return *w, index, nil
}

// serveSync is the metadata leader's side of Sync. It replies with the current commit index, which the caller then
// waits to apply.
func (n *Node) serveSync(ctx context.Context, _ meta.NodeID, _ []byte) ([]byte, error) {
	_, index, err := n.confirmLeadership(ctx)
	return binary.BigEndian.AppendUint64(nil, index), err
}

// serveAwait answers awaitEverywhere on another node. It replies once this node has applied the metadata up to the
// index in the request.
func (n *Node) serveAwait(ctx context.Context, _ meta.NodeID, request []byte) ([]byte, error) {
	if len(request) != 8 {
		return nil, errMalformed
	}
	return nil, n.awaitApplied(ctx, binary.BigEndian.Uint64(request), nil)
}

// servePropose is the metadata leader's side of Propose. It chooses nodes for any new replicas, checks the command,
// commits it, and replies with its log index. Commands go one at a time, so that each is checked against the state that
// the one before has left. A refused command is not written, and a repeat of an applied command succeeds without being
// written again.
func (n *Node) servePropose(ctx context.Context, _ meta.NodeID, request []byte) ([]byte, error) {
	c, err := meta.Decode(request)
	if err != nil {
		return nil, &protocol.Error{Code: protocol.Unsupported, Detail: err.Error()}
	}
	select {
	case n.catalog.proposer <- struct{}{}:
		defer func() { <-n.catalog.proposer }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	w, index, err := n.confirmLeadership(ctx)
	if err != nil {
		return nil, err
	}
	if err := n.awaitApplied(ctx, index, nil); err != nil {
		return nil, clusterapi.ErrNotLeader
	}
	room, repeated := n.roomFor(ctx, &c), false
	n.read(func(s *meta.State) {
		if repeated = s.Applied(c.Request); !repeated {
			s.PlaceInRoom(&c, n.fit, room)
			err = cmp.Or(s.Check(&c), room.Check())
		}
	})
	if err == nil && !repeated {
		// The attempt number was needed only for the check above, so it is not stored.
		c.Attempt = binding.Attempt{}
		index, err = n.commit(ctx, w, &c)
	}
	return binary.BigEndian.AppendUint64(nil, index), err
}

// createsInReserve reports whether a topic may be created in the reserved disk space although a disk is full. That is
// allowed only for a topic that takes a queue's dead letters, because the queue's failed jobs could otherwise never be
// settled.
func (n *Node) createsInReserve(w clusterapi.Writer, topic string) (needed bool) {
	store := n.host.Store()
	replicas, ok := w.(clusterapi.ReplicaWriter)
	anyFull := ok && (store.Full() || replicas.FollowerFull())
	if !anyFull || store.ReserveLeft() <= clusterapi.KeptForAcks || replicas.AdmitFinishing() != nil {
		return false
	}
	n.read(func(s *meta.State) { needed = s.TakesDeadLetters(topic) })
	return needed
}

// commit appends a checked command to the metadata log, waits until this node has applied it, and returns its index. A
// storage error gets a protocol code and this node's name, because it is sent back to the proposer.
func (n *Node) commit(ctx context.Context, w clusterapi.Writer, c *meta.Command) (index uint64, err error) {
	frame, err := protocol.AppendOpaque(nil, nil, c.Encode(), 1)
	if err != nil {
		return 0, err
	}
	run, err := protocol.CheckRun(frame, protocol.MaxMessageBytes)
	if err != nil {
		return 0, err
	}
	write := w.AppendMixed // may use the reserved space, so that topics can be altered and deleted on a full disk
	if c.CreateTopic != nil && !n.createsInReserve(w, c.CreateTopic.Name) {
		write = w.Append
	}
	end, err := write([]storage.Entry{{Run: run}}, true)
	// An error without a protocol code comes from the storage.
	if _, coded := errors.AsType[*protocol.Error](err); err != nil && !coded && !errors.As(err, new(protocol.Code)) {
		code := protocol.StorageFailed
		if vfs.NoSpace(err) || errors.Is(err, storage.ErrNoSpace) {
			code = protocol.NoSpace
		}
		err = &protocol.Error{Code: code, Detail: fmt.Sprintf("metadata log of node %s: %v", n.self, err)}
	}
	if err != nil {
		return 0, err
	}
	return end.Index, n.awaitApplied(ctx, end.Index, w)
}
