package wire

import (
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Transact sends an encoded transaction, and returns the call of its last part. The parts are queued together, and
// the responses to the others are ignored: the last one repeats their refusal.
func (c *Conn) Transact(topic string, request []byte) *Call {
	k := NewCall()
	c.mu.Lock()
	if err := c.refuseCall(); err != nil {
		c.mu.Unlock()
		k.finish(nil, err)
		return k
	}
	before := len(c.control)
	for part := range txn.Parts(request) {
		k.id = c.nextCall()
		at := len(c.control)
		c.control = part.AppendTo(appendRequest(c.control, protocol.OpTransact, 0, 0, 0, topic, nil))
		protocol.HeaderOf(c.control[at:]).PutRequest(protocol.OpTransact, 0, 0, k.id, 0, len(topic), len(c.control)-at-protocol.HeaderSize-len(topic))
	}
	c.bulk += len(c.control) - before
	k.conn, c.calls[k.id] = c, k
	c.mu.Unlock()
	concurrent.Wake(c.wake)
	return k
}
