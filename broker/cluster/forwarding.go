package cluster

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/monitor"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// Forwarding returns the node as its server needs it.
func (n *Node) Forwarding() server.Cluster { return forwarding{n, n} }

// forwarding presents a Node to the server, which forwards clients' requests to leaders. It adapts the Node's methods
// to server.Cluster.
type forwarding struct {
	adminwire.Admin
	n *Node
}

// ID implements forward.Cluster.
func (f forwarding) ID() uint64 { return f.n.ID() }

// Self implements forward.Cluster.
func (f forwarding) Self() uint64 { return uint64(f.n.self) }

// Leader implements forward.Cluster.
func (f forwarding) Leader(topic uint64, partition uint32) uint64 {
	node, _ := f.n.Leader(meta.PartitionID{Topic: topic, Partition: partition})
	return uint64(node)
}

// MetaLeader implements forward.Cluster.
func (f forwarding) MetaLeader() uint64 { return f.Leader(meta.Group.Topic, meta.Group.Partition) }

// Changed implements forward.Cluster.
func (f forwarding) Changed() <-chan struct{} { return f.n.leaders.changed.next() }

// Reachable implements forward.Cluster.
func (f forwarding) Reachable(node uint64) bool { return f.n.net.Up(meta.NodeID(node)) }

// Dial implements forward.Cluster.
func (f forwarding) Dial(ctx context.Context, node uint64) (net.Conn, error) {
	return f.n.net.Stream(ctx, meta.NodeID(node))
}

// RoundTrip implements forward.Cluster. It measures the latency to a node by timing a request that needs no disk.
func (f forwarding) RoundTrip(ctx context.Context, node uint64) (time.Duration, error) {
	began := time.Now()
	_, err := f.n.askBalance(ctx, meta.NodeID(node), balanceRequest{}) // it changes nothing, and is answered from memory
	return time.Since(began), err
}

// Sync implements forward.Cluster.
func (f forwarding) Sync(ctx context.Context) error { return f.n.Sync(ctx) }

// CaughtUp implements forward.Cluster.
func (f forwarding) CaughtUp() bool { return f.n.CaughtUp() }

// Call implements forward.Cluster.
func (f forwarding) Call(ctx context.Context, node uint64, op protocol.Opcode, request []byte) ([]byte, error) {
	return f.n.callNode(ctx, meta.NodeID(node), op, request)
}

// Handle implements forward.Cluster.
func (f forwarding) Handle(op protocol.Opcode, handler func(ctx context.Context, request []byte) ([]byte, error)) {
	f.n.net.Handle(op, func(ctx context.Context, _ meta.NodeID, request []byte) ([]byte, error) { return handler(ctx, request) })
}

// Members implements monitor.Cluster. It describes every known node as this one sees it, with its release and, if it is
// down, the reason. It asks no other node.
func (f forwarding) Members() (list []monitor.Member) {
	n, leader := f.n, f.MetaLeader()
	for _, m := range n.peers() {
		node := activity.Node{ID: m.ID.String(), Client: m.Client, Peer: m.Peer, Zone: m.Zone, Self: m.ID == n.self, MetadataLeader: uint64(m.ID) == leader, Up: n.net.Up(m.ID)}
		if b, ok := n.net.Build(m.ID); ok {
			node.Version = b.Release
		}
		if err := n.net.Why(m.ID); err != nil {
			node.Error = fmt.Sprintf("%.4000s", err)
		}
		list = append(list, monitor.Member{ID: uint64(m.ID), Node: node})
	}
	return list
}

// Fitness implements forward.Cluster. It tells the server whether this node can usefully serve clients. The node is
// Stalled if its disk hangs, and CutOff if it cannot reach more than half of the nodes.
func (f forwarding) Fitness() forward.Fitness {
	n := f.n
	if n.started.Load() && n.raft.Unfit(n.self)&replica.StalledDisk != 0 {
		return forward.Stalled
	}
	n.roster.mu.Lock()
	defer n.roster.mu.Unlock()
	down := 0
	for _, m := range n.roster.nodes {
		if !n.net.Up(m.ID) {
			down++
		}
	}
	if down > len(n.roster.nodes)/2 {
		return forward.CutOff
	}
	return forward.Fit
}

// ElectionTimeout implements forward.Cluster.
func (f forwarding) ElectionTimeout() time.Duration { return f.n.options.ElectionTimeout }
