package server

import (
	"fmt"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// checkKeys refuses verified frames in which a client that predates key_hash has placed a key by xxh64
// instead of the topic's. The key's messages would be split between two partitions, and lose their order.
func (c *conn) checkKeys(s *broker.Settings, partition uint32, frames []byte) error {
	if s.KeyHash == protocol.KeyHashXXH64 || s.Partitions == 1 || c.obeysKeyHash.Load() {
		return nil
	}
	n := uint32(s.Partitions)
	for len(frames) > 0 {
		f := protocol.Frame(frames[:protocol.HeaderOf(frames).FrameSize()])
		frames = frames[len(f):]
		for it := protocol.Records(f); it.Next(); {
			key := it.Record.Key
			if key != nil && s.KeyHash.Partition(key, n) != partition && protocol.PartitionOf(key, n) == partition {
				return &protocol.Error{Code: protocol.BadRequest, Setting: "key_hash",
					Detail: fmt.Sprintf("the topic's key_hash is %s, and this client chose the partition of a key by xxh64", s.KeyHash),
					Hint:   "upgrade the client, or give its producer that hash with the option KeyHash"}
			}
		}
	}
	return nil
}

// checkTransactionKeys refuses a transaction in which an older client has chosen the partition of a key by another hash
// than the target topic's; see checkKeys.
func (c *conn) checkTransactionKeys(m *txn.Request) error {
	if c.obeysKeyHash.Load() {
		return nil
	}
	for _, share := range m.Shares {
		t, err := c.server.broker.Topic(share.Target.Topic)
		if err != nil {
			return nil // the transaction reports it, unless it is a repeat
		}
		if err := c.checkKeys(t.Settings(), share.Target.Partition, share.Frames); err != nil {
			return err
		}
	}
	return nil
}
