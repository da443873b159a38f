package server

import (
	"context"

	"github.com/millrace-mq/millrace/internal/broker/forward"
	"github.com/millrace-mq/millrace/internal/broker/inproc"
	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/protocol"
)

// localHost implements inproc.Host for the server.
type localHost struct{ server *Server }

// Refresh catches up with the cluster's metadata.
func (h localHost) Refresh(ctx context.Context) {
	if c := h.server.options.Cluster; c != nil {
		forward.Refresh(ctx, c)
	}
}

// TopicNames returns the sorted names of all topics.
func (h localHost) TopicNames() []string {
	topics := h.server.broker.Topics()
	names := make([]string, len(topics))
	for i, t := range topics {
		names[i] = t.Name()
	}
	return names
}

// HasSubscriptions reports whether a topic exists and has a subscription.
func (h localHost) HasSubscriptions(topic string) bool {
	t, err := h.server.broker.Topic(topic)
	return err == nil && len(t.Subscriptions(&protocol.SubscriptionList{Limit: 1}, nil).Items) > 0
}

// Topic returns this node's view of a topic's metadata.
func (h localHost) Topic(name string) seam.LocalTopic {
	return seam.Of(h.server.broker).LocalTopic(name)
}

// NoteRefusal passes refused messages to the monitor.
func (h localHost) NoteRefusal(topic string, messages uint64, why *protocol.Error) {
	h.server.service.Monitor.NoteRefusal(topic, messages, why)
}

// InProcess reports whether the connection is made by the HTTP API, which limits its connections and throttles its
// logins itself.
func (c *conn) InProcess() bool { return c.origin() != nil }

// writeInProcess spares the goroutine of a write loop, if there are only pending frames and an in-process connection
// takes them without a wait. outbox.mu is held, and the write side has no owner.
func (c *conn) writeInProcess() (written bool) {
	o := &c.out
	local, ok := c.sock.Net().(*inproc.Conn)
	if !ok || o.readyHead != nil || o.finishing || c.sending.sub != nil || !local.TryWrite(o.pending) {
		return false
	}
	c.server.counts.bytesOut.Add(uint64(len(o.pending)))
	o.spares.keepFrameBuffer(o.takePending())
	o.room.Signal()
	return true
}
