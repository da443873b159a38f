package cluster

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// A node whose disk hangs stays up and never answers the calls that wait for that disk. Their callers have to give up,
// or they would wait for their own deadlines long after another node has taken over.

var errAbandoned = &protocol.Error{Code: protocol.UnknownOutcome, Detail: "the leader was replaced, or its disk stalled, before it replied"}

// callLeader calls the leader of a group, and gives up with errAbandoned when another node has taken over. A leader
// whose disk hangs stays connected but never answers, and the caller would otherwise wait for its own deadline.
func (n *Node) callLeader(ctx context.Context, p meta.PartitionID, leader meta.NodeID, op peer.Op, request []byte) ([]byte, error) {
	return n.callUnless(ctx, leader, op, request, func() bool {
		current, _ := n.Leader(p)
		return current != 0 && current != leader
	})
}

// callNode calls a node, and gives up with errAbandoned when the node announces that its disk is stalled, since no
// answer may ever come. It replaces callLeader for requests that can concern several partitions, where no single change
// of leader shows that.
func (n *Node) callNode(ctx context.Context, node meta.NodeID, op peer.Op, request []byte) ([]byte, error) {
	return n.callUnless(ctx, node, op, request, func() bool { return n.raft.Unfit(node)&replica.StalledDisk != 0 })
}

// callUnless calls a node, and gives up with errAbandoned once futile has been true twice, half an election timeout
// apart. That delay gives a former leader that still works the time to send its own answer.
func (n *Node) callUnless(ctx context.Context, node meta.NodeID, op peer.Op, request []byte, futile func() bool) ([]byte, error) {
	if node == n.self { // the handler runs on this goroutine
		return n.net.Call(ctx, node, op, request)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	interval := n.options.ElectionTimeout / 2
	// Most calls end within the interval, so the watching goroutine starts only after it.
	watch := time.AfterFunc(interval, func() {
		for ctx.Err() == nil {
			before := futile()
			if concurrent.Sleep(ctx, interval) == nil && before && futile() {
				cancel(errAbandoned)
			}
		}
	})
	defer watch.Stop()
	reply, err := n.net.Call(ctx, node, op, request)
	if errors.Is(err, context.Canceled) && context.Cause(ctx) == errAbandoned {
		err = errAbandoned
	}
	return reply, err
}
