package wire

import "github.com/millrace-mq/millrace/protocol"

// joinBit marks the correlation number of a GROUP_JOIN, whose low bits are the number of the join.
const joinBit = 1 << 33

// Enter sends a GROUP_JOIN. Each response becomes a Piece whose Join is number, in arrival order with the pieces of
// subscriptions. number must not be 0.
func (c *Conn) Enter(number uint32, group string, payload []byte) {
	c.Post(appendRequest(nil, protocol.OpGroupJoin, 0, joinBit|uint64(number), 0, group, payload))
}

// SubscribeGroup starts k as a GROUP_SUBSCRIBE for one partition; see Subscribe.
func (c *Conn) SubscribeGroup(k *Call, sub, handle uint32, payload []byte) {
	c.start(k, protocol.OpGroupSubscribe, subscriptionBit|uint64(sub), handle, "", payload)
}
