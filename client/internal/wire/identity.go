package wire

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/protocol"
)

// Identity remembers which topic a name referred to. A topic that is deleted and created again has a new id, and
// offsets and leases of the old one mean nothing in it. The zero Identity has not seen the topic yet.
//
// Ownership: one goroutine.
type Identity struct {
	seen bool
	id   uint64 // 0 = there was no topic
}

// ID returns the id that Changed has last seen, or 0 if it has seen none.
func (t *Identity) ID() uint64 { return t.id }

// Changed requests the topic's id and reports whether it differs from the previous one. Call it after OPEN and before
// SUBSCRIBE: if the topic is replaced in between, the handle is refused.
//
// It is always false for a user who may not use the topic, whose SUBSCRIBE will be refused.
//
// Errors: those of the call, except protocol.UnknownTopic and protocol.Denied.
func (t *Identity) Changed(ctx context.Context, c *Conn, topic string) (bool, error) {
	var info protocol.TopicInfo
	k := NewCall()
	k.Flags = protocol.DescribeIdentity
	payload, _, err := c.Start(k, protocol.OpTopicDescribe, 0, topic, nil).Wait(ctx)
	if err == nil {
		err = info.Decode(payload)
	}
	if errors.Is(err, protocol.Denied) {
		return false, nil
	}
	if err != nil && !errors.Is(err, protocol.UnknownTopic) {
		return false, err
	}
	changed := t.seen && t.id != info.ID
	t.seen, t.id = true, info.ID
	return changed, nil
}
