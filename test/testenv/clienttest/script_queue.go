package clienttest

import (
	"github.com/millrace-mq/millrace/protocol"
)

// Consume expects a QUEUE_SUBSCRIBE and answers it.
func (c *Conn) Consume(reply protocol.QueueSubscribeReply) protocol.QueueSubscribe {
	c.t.Helper()
	m, r := c.AwaitConsume()
	c.Reply(r, &reply)
	return m
}

// AwaitConsume expects a QUEUE_SUBSCRIBE.
func (c *Conn) AwaitConsume() (protocol.QueueSubscribe, Request) {
	c.t.Helper()
	r := c.Request(protocol.OpQueueSubscribe)
	var m protocol.QueueSubscribe
	if err := m.Decode(r.Payload); err != nil {
		c.t.Fatalf("QUEUE_SUBSCRIBE: %v", err)
	}
	if err := m.Check(); err != nil {
		c.t.Fatalf("QUEUE_SUBSCRIBE: %v", err)
	}
	return m, r
}

// Lease sends a DELIVER run with a lease table.
func (c *Conn) Lease(sub uint32, grants []protocol.Grant, frames ...protocol.Frame) {
	c.t.Helper()
	c.Write(LeaseRun(sub, grants, frames...))
}

// LeaseRun makes the bytes of a DELIVER run with a lease table.
func LeaseRun(sub uint32, grants []protocol.Grant, frames ...protocol.Frame) []byte {
	run := DeliverRun(sub, 0, 0, frames...)
	var table []byte
	for i := range grants {
		table = grants[i].AppendTo(table)
	}
	protocol.HeaderOf(run).SetLeases(len(table))
	return append(append(append(make([]byte, 0, len(run)+len(table)), run[:protocol.HeaderSize]...), table...), run[protocol.HeaderSize:]...)
}

// AwaitSettle expects a SETTLE, skipping CREDIT frames.
func (c *Conn) AwaitSettle() (protocol.Settle, Request) {
	c.t.Helper()
	var m protocol.Settle
	r := c.expectAfterCredits(protocol.OpSettle, m.Decode)
	return m, r
}

// expectAfterCredits skips CREDIT frames, expects a request, and decodes its payload.
func (c *Conn) expectAfterCredits(op protocol.Opcode, decode func([]byte) error) Request {
	c.t.Helper()
	f := c.Next()
	for protocol.HeaderOf(f).Magic() == protocol.MagicCredit {
		f = c.Next()
	}
	h := *protocol.HeaderOf(f)
	if h.Magic() != protocol.MagicRequest || h.Opcode() != op {
		c.t.Fatalf("got %v %v, expected %v", h.Magic(), h.Opcode(), op)
	}
	r := Request{Header: h, Payload: f[protocol.HeaderSize:]}
	if err := decode(r.Payload); err != nil {
		c.t.Fatalf("%v: %v", op, err)
	}
	return r
}

// Settle expects a SETTLE and answers it: refused lists the items that do not take effect.
func (c *Conn) Settle(refused ...protocol.SettleRefusal) protocol.Settle {
	c.t.Helper()
	m, r := c.AwaitSettle()
	c.Reply(r, &protocol.SettleReply{Refused: refused})
	return m
}

// Leave expects the UNSUBSCRIBE of a queue consumer, skipping CREDIT frames. The caller must answer it.
func (c *Conn) Leave() (protocol.Unsubscribe, Request) {
	c.t.Helper()
	var m protocol.Unsubscribe
	r := c.expectAfterCredits(protocol.OpUnsubscribe, m.Decode)
	return m, r
}

// LetLeave is Leave, and also sends the response.
func (c *Conn) LetLeave() {
	c.t.Helper()
	_, r := c.Leave()
	c.Reply(r, nil)
}
