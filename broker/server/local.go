package server

import (
	"context"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// localHost implements inproc.Host for the server.
type localHost struct{ server *Server }

// Refresh catches up with the cluster's metadata, and reports whether that succeeded. A standalone broker is always
// current.
func (h localHost) Refresh(ctx context.Context) (current bool) {
	c := h.server.options.Cluster
	return c == nil || forward.Refresh(ctx, c)
}

// TopicNames returns the sorted names of all topics.
func (h localHost) TopicNames() []string { return h.server.broker.TopicNames() }

// HasOutage reports whether a topic exists and has an unavailable partition.
func (h localHost) HasOutage(topic string) bool {
	if h.Topic(topic).Partitions == 0 { // Broker.Topic would wait for the cluster
		return false
	}
	t, err := h.server.broker.Topic(topic)
	return err == nil && len(h.server.service.Monitor.Outage(t).Partitions) > 0
}

// HasSubscriptions reports whether a topic exists and has a subscription.
func (h localHost) HasSubscriptions(topic string) bool {
	t, err := h.server.broker.Topic(topic)
	return err == nil && len(t.Subscriptions(&protocol.SubscriptionList{Limit: 1}, nil).Items) > 0
}

// Topic returns this node's view of a topic's metadata.
func (h localHost) Topic(name string) clusterapi.LocalTopic {
	return h.server.broker.LocalTopic(name)
}

// Ends returns the end offsets of a topic, if they are known without a request.
func (h localHost) Ends(topic string) []uint64 { return h.server.broker.Ends(topic) }

// ConfirmFilter makes a worker wait while a change of its queue's filter is unconfirmed.
func (h localHost) ConfirmFilter(ctx context.Context, topic, queue string) error {
	return h.server.broker.ConfirmFilter(ctx, topic, queue)
}

// FilterHeader returns the header that a queue's filter reads.
func (h localHost) FilterHeader(topic, queue string) string {
	return h.server.broker.FilterHeader(topic, queue)
}

// NoteRefusal records that the HTTP API or the gateway has refused messages for a topic, so that the topic's diagnosis
// shows it.
func (h localHost) NoteRefusal(topic string, messages uint64, why *protocol.Error) {
	h.server.service.Monitor.NoteRefusal(topic, messages, why)
}

// NoteRefusedSettlement records that the HTTP API or the gateway has refused to settle a job, so that the queue's
// diagnosis shows it.
func (h localHost) NoteRefusedSettlement(topic, queue string, why *protocol.Error) {
	h.server.service.Monitor.NoteRefusedSettlement(topic, queue, why)
}

// InProcess reports whether the connection is made by the HTTP API, which limits its connections and throttles its
// logins itself.
func (c *conn) InProcess() bool { return c.origin() != nil }

// writeInProcess passes the pending frames directly to a client in this process, which saves starting a write loop. It
// returns false if there is anything else to write, or if the client cannot take them at once. sendBuffer.mu is held,
// and the write side has no owner.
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

// gatewayPipe returns the connection of a gateway in this process, or nil.
func (c *conn) gatewayPipe() *inproc.Conn {
	if local, ok := c.sock.Net().(*inproc.Conn); ok && local.Origin.Gateway {
		return local
	}
	return nil
}

// pipeSection is copySection for a gateway in this process. It needs no buffer, because the gateway's goroutine reads
// the range straight into its own memory. A hung disk would block that goroutine even after the connection is closed.
// The HTTP API shares such a goroutine among requests, and is therefore not served this way.
func (c *conn) pipeSection(to *inproc.Conn, head []byte, view *plainView, section *storage.Section, skip, size int64) error {
	if err := c.sock.Write(head); err != nil {
		return err
	}
	n, err := to.WriteFrom(int(size), func(b []byte, at int) error { return view.read(section, b, skip+int64(at)) })
	c.server.counts.copyBytes.Add(uint64(n))
	c.server.counts.bytesOut.Add(uint64(n))
	return err
}
