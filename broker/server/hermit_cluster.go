package server

import (
	"context"
	"errors"
	"io"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/storage"
)

// HermitMQ's client never reconnects, so in a cluster its connection is never bound to one leader, not even to this
// node. Appends and commits are calls to the current leader, and a consumer is forwarded by forward.Session.Consume.

// serveLegacyInCluster serves a HermitMQ connection to a cluster node, after the handshake. A producer or consumer
// stays connected. The third kind of client only commits one offset, which may safely be sent to the leader more than
// once.
func (c *conn) serveLegacyInCluster(t *broker.Topic, h *protocol.LegacyHello) error {
	switch h.Kind {
	case protocol.LegacyProduce:
		return c.legacyProduce(&legacyProducer{handle: handle{conn: c, route: &route{topic: t}}, partition: h.Partition})
	case protocol.LegacyConsume:
		return c.forwardLegacyConsumer(t, h)
	}
	_, err := c.callLeader(t, legacyCall{Partition: h.Partition, Group: h.Group, Offset: h.Offset}, nil, leadercall.Repeatable)
	if err == nil {
		c.legacyCommitted()
	}
	return err
}

// forwardLegacyConsumer serves a HermitMQ consumer in a cluster. Another goroutine streams from the partition's current
// leader. The reader only waits for the client to disconnect, and tolerates a client that closes just its sending side.
func (c *conn) forwardLegacyConsumer(t *broker.Topic, h *protocol.LegacyHello) error {
	if err := c.mayReadLegacy(t, h.Group); err != nil {
		return err
	}
	state := &legacyConsumer{}
	c.cluster.consumer.Store(state)
	c.cluster.Go(func(ctx context.Context) {
		err := c.cluster.Consume(ctx, topicRef(t), *h)
		if !c.isClosing() {
			c.abort(err)
		}
	})
	for !c.isClosing() {
		c.in.Reset()
		err := c.fill()
		if errors.Is(err, io.EOF) {
			state.halfClosed.Store(true)
			// A half-closed consumer is served until it hangs up, if the limit on such connections has room.
			if state.mayWait(c) {
				err = errors.Join(err, c.sock.AwaitHangup())
				c.server.counts.halfClosed.Add(-1)
			}
			c.abort(err)
		}
		if err != nil {
			return err
		}
	}
	return c.exitReader()
}

// legacyCall is the first line of a nodeop.Legacy. For an append the frames follow it.
type legacyCall struct {
	Topic     string `json:"topic"`
	ID        uint64 `json:"id"`
	Partition uint32 `json:"partition"`

	Frames  uint32 `json:"frames,omitempty"`
	Records uint64 `json:"records,omitempty"`

	Group  string `json:"group,omitempty"` // set for a commit
	Offset uint64 `json:"offset,omitempty"`
}

// appendAtLeader appends a run at the partition's leader, and returns its offset once it is committed. A run with an
// unknown outcome is not retried.
func (l *legacyProducer) appendAtLeader(r protocol.Run) (base uint64, err error) {
	return l.conn.callLeader(l.route.topic, legacyCall{Partition: l.partition, Frames: r.Frames, Records: r.Records}, r.Bytes, leadercall.Once)
}

// callLeader sends an append or a commit to the partition's current leader, and retries as repeat allows. It returns
// the offset of an append.
func (c *conn) callLeader(t *broker.Topic, call legacyCall, frames []byte, repeat leadercall.Repeat) (base uint64, err error) {
	call.Topic, call.ID = t.Name(), t.ID()
	ctx, done := c.waitContext(&request{})
	defer done()
	cluster := c.server.options.Cluster
	policy := forward.Policy(cluster)
	if repeat == leadercall.Once { // retry a throttled append here, because the legacy protocol cannot ask for a backoff
		policy.NotSent = func(err error) bool { return leadercall.NotSent(err) || errors.Is(err, protocol.Throttled) }
	}
	err = policy.Retry(ctx, repeat, func() error {
		return forward.EachLeader(cluster, topicRef(t), []uint32{call.Partition}, func(node uint64, _ []uint32) (err error) {
			base, err = leadercall.Send[uint64](ctx, cluster.Call, node, nodeop.Legacy, call, frames)
			return err
		})
	})
	return base, err
}

// serveLegacyCall is the leader's side of callLeader. It commits a group's offset, or appends frames and waits until
// they are committed.
func (s *Server) serveLegacyCall(ctx context.Context, call *legacyCall, frames []byte) (base uint64, err error) {
	t, err := s.topicWithID(ctx, call.Topic, call.ID)
	if err != nil {
		return 0, err
	}
	p, err := t.Partition(call.Partition)
	if err != nil {
		return 0, err
	}
	if call.Group != "" {
		return 0, p.Groups().Commit(ctx, call.Group, call.Offset)
	}
	entries := []storage.Entry{{Run: protocol.Run{Bytes: frames, Frames: call.Frames, Records: call.Records}}}
	if _, err := p.Append(entries, true); err != nil {
		return 0, err
	}
	if err := p.PartLog().Barrier(ctx); err != nil {
		return 0, &protocol.Error{Code: protocol.UnknownOutcome, Detail: "appended but not committed: " + err.Error()}
	}
	return entries[0].Base, nil
}
