package forward

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// This file carries the requests between the partitions of a queue: for its rate, its max_in_flight, and the
// quarantine of jobs that may kill their workers. It has no state; the rules are in package partition.

// patience bounds a call to another node. The deliveries of one connection wait meanwhile.
const patience = 500 * time.Millisecond

// peers implements clusterapi.QueuePeers. It calls a partition on this node directly, and any other through the
// cluster.
type peers struct {
	broker  *broker.Broker
	cluster Cluster // nil = standalone
}

// ConnectQueuePeers lets the queues of a broker consult their other partitions. cluster is nil for a standalone broker.
func ConnectQueuePeers(b *broker.Broker, cluster Cluster) {
	p := peers{b, cluster}
	b.Runtime().UseQueuePeers(p)
	if cluster == nil {
		return
	}
	cluster.Handle(nodeop.Tokens, leadercall.Handler(func(_ context.Context, r *clusterapi.TokenRequest, _ []byte) (clusterapi.TokenGrant, error) {
		return p.localTokens(*r)
	}))
	cluster.Handle(nodeop.Suspects, leadercall.Handler(func(_ context.Context, q *clusterapi.SuspectQuery, _ []byte) (queue.Suspects, error) {
		return p.localSuspects(*q), nil
	}))
	cluster.Handle(nodeop.Slots, leadercall.Handler(func(_ context.Context, q *clusterapi.SlotQuery, _ []byte) (clusterapi.SlotCount, error) {
		return p.localSlots(*q), nil
	}))
	cluster.Handle(nodeop.SlotFreed, leadercall.Handler(func(_ context.Context, at *clusterapi.QueuePlace, _ []byte) (struct{}, error) {
		p.localSlotFreed(*at)
		return struct{}{}, nil
	}))
}

// partitions returns the partitions of a queue's topic, or none if that was deleted.
func (p peers) partitions(of clusterapi.QueuePlace) []*broker.Partition {
	t, err := p.broker.Topic(of.Topic)
	if err != nil || t.ID() != of.TopicID {
		return nil
	}
	return t.Partitions()
}

// remoteLeader returns the leader of a partition if that is another node that can be reached, and otherwise 0.
func (p peers) remoteLeader(topic uint64, number uint32) uint64 {
	if p.cluster == nil {
		return 0
	}
	node := p.cluster.Leader(topic, number)
	if node == 0 || node == p.cluster.Self() || !p.cluster.Reachable(node) {
		return 0
	}
	return node
}

// call sends a request to another node, and waits for at most patience.
func call[Reply, Request any](cluster Cluster, node uint64, op protocol.Opcode, request Request) (Reply, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	reply, err := leadercall.Send[Reply](ctx, cluster.Call, node, op, request)
	return reply, leadercall.Interrupted("the leader of another partition", err)
}

// Tokens asks for permission to deliver jobs of a rate-limited queue. The queue has one token bucket, in partition 0,
// so the request goes to that partition's leader, on another node or on this one.
func (p peers) Tokens(r clusterapi.TokenRequest) (clusterapi.TokenGrant, error) {
	if node := p.remoteLeader(r.TopicID, 0); node != 0 {
		return call[clusterapi.TokenGrant](p.cluster, node, nodeop.Tokens, r)
	}
	return p.localTokens(r)
}

// localTokens passes a request for tokens to partition 0 of the topic on this node.
func (p peers) localTokens(r clusterapi.TokenRequest) (clusterapi.TokenGrant, error) {
	parts := p.partitions(r.QueuePlace)
	if len(parts) == 0 {
		return clusterapi.TokenGrant{}, &protocol.Error{Code: protocol.UnknownTopic, Detail: r.Topic}
	}
	return parts[0].GrantTokens(r)
}

// Slots counts the slots of a queue's max_in_flight in its other partitions, with one call to each of their leaders.
func (p peers) Slots(q clusterapi.SlotQuery) (sum clusterapi.SlotCount) {
	led := map[uint64][]uint32{} // by node; 0 = this one, or none
	for _, part := range p.partitions(q.QueuePlace) {
		if n := part.Number(); n != q.Partition {
			node := p.remoteLeader(q.TopicID, n)
			led[node] = append(led[node], n)
		}
	}
	nodes := slices.Sorted(maps.Keys(led))
	counts := make([]clusterapi.SlotCount, len(nodes))
	concurrent.Range(len(nodes), len(nodes), func(i int) {
		part := q
		part.Partitions = led[nodes[i]]
		counts[i] = p.slotsAt(nodes[i], part)
	})
	for _, count := range counts {
		sum.Add(count)
	}
	return sum
}

// slotsAt asks one node about the partitions that q lists. Node 0 is this one.
func (p peers) slotsAt(node uint64, q clusterapi.SlotQuery) clusterapi.SlotCount {
	if node == 0 {
		return p.localSlots(q)
	}
	count, err := call[clusterapi.SlotCount](p.cluster, node, nodeop.Slots, q)
	if err != nil {
		return clusterapi.SlotCount{Missing: len(q.Partitions)}
	}
	return count
}

// localSlots counts the slots of the partitions that q lists. Those that this node does not serve are missing.
func (p peers) localSlots(q clusterapi.SlotQuery) (sum clusterapi.SlotCount) {
	parts := p.partitions(q.QueuePlace)
	for _, n := range q.Partitions {
		if int(n) < len(parts) {
			sum.Add(parts[n].CountSlots(q.Generation, q.Turn))
		} else {
			sum.Missing++
		}
	}
	return sum
}

// SlotFreed tells a partition that waits for a slot to ask again.
func (p peers) SlotFreed(at clusterapi.QueuePlace) {
	if node := p.remoteLeader(at.TopicID, at.Partition); node != 0 {
		_, _ = call[struct{}](p.cluster, node, nodeop.SlotFreed, at) // it also asks again by itself
		return
	}
	p.localSlotFreed(at)
}

func (p peers) localSlotFreed(at clusterapi.QueuePlace) {
	if parts := p.partitions(at); int(at.Partition) < len(parts) {
		parts[at.Partition].SlotFreed(at.Generation)
	}
}

// Suspects counts a worker's suspects, the jobs that may be killing their workers, in the queue's other partitions on
// all nodes. It leaves out partitions that have no leader. A node that does not answer in
// time counts as having a suspect, to be safe.
func (p peers) Suspects(q clusterapi.SuspectQuery) queue.Suspects {
	var nodes []uint64
	for _, part := range p.partitions(q.QueuePlace) {
		node := p.remoteLeader(q.TopicID, part.Number())
		if node != 0 && !slices.Contains(nodes, node) {
			nodes = append(nodes, node)
		}
	}
	replies := make([]queue.Suspects, len(nodes))
	concurrent.Range(len(nodes), len(nodes), func(i int) {
		reply, err := call[queue.Suspects](p.cluster, nodes[i], nodeop.Suspects, q)
		if errors.Is(err, protocol.UnknownOutcome) { // last attempts wait until it answers or counts as down
			reply = queue.Suspects{All: 1, Age: time.Minute}
		}
		replies[i] = reply
	})
	sum := p.localSuspects(q)
	for _, reply := range replies {
		sum = sum.Plus(reply)
	}
	return sum
}

// localSuspects counts a worker's suspects, the jobs that may be killing their workers, in this node's partitions of
// the queue. It leaves out the partition that asks, which knows its own.
func (p peers) localSuspects(q clusterapi.SuspectQuery) (sum queue.Suspects) {
	for _, part := range p.partitions(q.QueuePlace) {
		if part.Number() != q.Partition {
			sum = sum.Plus(part.CountSuspects(q.Generation, string(q.Holder), q.Consumer))
		}
	}
	return sum
}
