package cluster

import (
	"context"
	"encoding/binary"
	"sync"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// leaders is the table of which node serves which partition, by which requests are routed. Only a partition's replicas
// take part in its elections, so each node announces the partitions that it leads (its claims) to all others: the whole
// list to a node that comes up, and every change after that. The claim with the higher term wins. The table is not
// stored.
//
// An announcement is a list of (partition, term u32), where term 0 withdraws a claim. A non-empty head marks the
// whole list.
type leaders struct {
	self    meta.NodeID
	net     *peer.Net
	changed signal

	mu    sync.RWMutex
	table map[meta.PartitionID]claim
	index leaderIndex
	own   map[meta.PartitionID]uint32 // terms
	told  map[meta.NodeID]bool        // nodes that have this node's list
}

type claim struct {
	node meta.NodeID
	term uint32
}

// Encoded sizes in bytes.
const (
	partitionSize = 12
	claimSize     = partitionSize + 4
)

func appendPartition(dst []byte, p meta.PartitionID) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(dst, p.Topic), p.Partition)
}

func partitionAt(b []byte) meta.PartitionID {
	return meta.PartitionID{Topic: binary.BigEndian.Uint64(b), Partition: binary.BigEndian.Uint32(b[8:])}
}

func appendClaim(dst []byte, p meta.PartitionID, term uint32) []byte {
	return binary.BigEndian.AppendUint32(appendPartition(dst, p), term)
}

func newLeaders(self meta.NodeID, net *peer.Net) *leaders {
	l := &leaders{self: self, net: net, table: map[meta.PartitionID]claim{}, own: map[meta.PartitionID]uint32{}, told: map[meta.NodeID]bool{}}
	l.index = leaderIndex{topics: map[uint64]forward.Topic{}, byNode: map[meta.NodeID]map[meta.PartitionID]struct{}{}}
	net.Receive(nodeop.Leaders, l.receive)
	net.Watch(l.peerChanged)
	return l
}

// get returns a partition's leader and its term, or 0 if no reachable node claims it.
func (l *leaders) get(p meta.PartitionID) (meta.NodeID, uint32) {
	l.mu.RLock()
	c := l.table[p]
	l.mu.RUnlock()
	if !l.net.Up(c.node) {
		return 0, 0
	}
	return c.node, c.term
}

// await waits for a partition to have a leader.
//
// Errors: protocol.NoQuorum when ctx ends first.
func (l *leaders) await(ctx context.Context, p meta.PartitionID) (leader meta.NodeID, err error) {
	if l.awaitThat(ctx, p, func(node meta.NodeID) bool { leader = node; return node != 0 }) {
		return leader, nil
	}
	what := "the partition"
	if p == meta.Group {
		what = "the metadata group"
	}
	return 0, &protocol.Error{Code: protocol.NoQuorum, Detail: what + " has no leader that this node can reach", Hint: "see millrace cluster status"}
}

// awaitThat waits until accept accepts a partition's leader, which may be 0. It returns false if ctx ends first.
func (l *leaders) awaitThat(ctx context.Context, p meta.PartitionID, accept func(meta.NodeID) bool) bool {
	for {
		changed := l.changed.next()
		if node, _ := l.get(p); accept(node) {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// led returns the groups that this node serves.
func (l *leaders) led() []meta.PartitionID {
	l.mu.RLock()
	defer l.mu.RUnlock()
	list := make([]meta.PartitionID, 0, len(l.own))
	for p := range l.own {
		list = append(list, p)
	}
	return list
}

// withdraw tells all nodes that this node no longer leads a partition. Term 0 means that in an announcement.
func (l *leaders) withdraw(p meta.PartitionID) { l.announce(p, 0) }

// announce records that this node leads a partition in the given Raft term, or no longer leads it if term is 0. It
// sends that to every connected node, so that they route requests accordingly, and wakes local waiters.
func (l *leaders) announce(p meta.PartitionID, term uint32) {
	defer l.changed.notify()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.own[p] = term
	if term == 0 {
		delete(l.own, p)
	}
	l.record(p, claim{l.self, term})
	m := peer.Message{Body: appendClaim(nil, p, term)}
	for node := range l.told {
		l.net.Send(node, peer.Control, nodeop.Leaders, m) // dropped only if the node is going down; it gets the whole list later
	}
}

// record applies a claim, unless the table has one of a later term. A withdrawal (term 0) removes only the same node's
// claim, because its successor's may have arrived first. The caller holds mu.
func (l *leaders) record(p meta.PartitionID, c claim) {
	switch old := l.table[p]; {
	case c.term == 0 && old.node == c.node:
		l.set(p, claim{})
	case c.term != 0 && c.term >= old.term:
		l.set(p, c)
	}
}

// set replaces the claim on a partition, or removes it if c is zero, and keeps the index by node in step. The index has
// only the partitions whose topic this node knows. The caller holds mu.
func (l *leaders) set(p meta.PartitionID, c claim) {
	if l.index.has(p) {
		l.index.remove(p, l.table[p].node)
		l.index.add(p, c.node)
	}
	if c.node == 0 {
		delete(l.table, p)
	} else {
		l.table[p] = c
	}
}

// peerChanged sends this node's whole list to a node that has come up. The claims of a node that goes down stay in the
// table, and get ignores them while it is down.
func (l *leaders) peerChanged(node meta.NodeID, up bool) {
	defer l.changed.notify()
	l.mu.Lock()
	defer l.mu.Unlock()
	if !up {
		delete(l.told, node)
		return
	}
	l.told[node] = true
	list := make([]byte, 0, len(l.own)*claimSize)
	for p, term := range l.own {
		list = appendClaim(list, p, term)
	}
	l.net.Send(node, peer.Control, nodeop.Leaders, peer.Message{Head: []byte{1}, Body: list})
}

// receive applies another node's announcement of the partitions that it leads. A non-empty head marks the node's whole
// list, which it sends when it connects, and which replaces all its earlier claims.
func (l *leaders) receive(from meta.NodeID, head, body []byte) {
	defer l.changed.notify()
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(head) > 0 {
		for p, c := range l.table {
			if c.node == from {
				l.set(p, claim{})
			}
		}
	}
	for ; len(body) >= claimSize; body = body[claimSize:] {
		l.record(partitionAt(body), claim{from, binary.BigEndian.Uint32(body[partitionSize:])})
	}
}
