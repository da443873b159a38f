package reader

import (
	"context"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// Before a reader subscribes at an offset that it got earlier, it checks that the offset belongs to the same log.

// sameTopic fails if the topic was replaced since the reader first resolved a position in it.
//
// Errors: protocol.UnknownTopic; those of wire.Identity.Changed.
func (r *reader) sameTopic(ctx context.Context) error {
	changed, err := r.connSet.Changed(ctx, &r.topic)
	if changed && slices.ContainsFunc(r.parts, func(p *part) bool { return p.started }) {
		return &protocol.Error{Code: protocol.UnknownTopic, Detail: fmt.Sprintf("topic %s was deleted while it was being read", r.cfg.Topic),
			Hint: "if it was created again, read the new topic from its start"}
	}
	return err
}

// ifSameLog calls then, unless offsets that the reader has passed now hold other messages: the log lost its end in a crash
// and has grown again, or the topic was replaced. Append times never decrease in a log, so the first message that is
// newer than the last frame received cannot lie before the end of that frame.
//
// Errors, from ConnSet.Advance: protocol.LostSuffix; those of the call.
func (r *reader) ifSameLog(p *part, epoch uint32, then func()) {
	// No check is needed before the first frame, or if the same topic has the same epoch.
	if p.lastEnd == 0 || epoch == p.epoch {
		then()
		return
	}
	r.lastSub++ // it delivers nothing; unlike OFFSETS it needs only the right to read
	m := protocol.Subscribe{Subscription: r.lastSub, From: protocol.Position{Kind: protocol.PositionTime, Value: p.lastTime + 1}, HasTo: true, To: protocol.At(0)}
	k := p.conn.Subscribe(protocol.OpSubscribe, r.lastSub, p.handle, m.AppendTo(nil))
	r.afterSubscribe(p, k, func(reply protocol.SubscribeReply) error {
		if reply.Start >= p.lastEnd {
			then()
			return nil
		}
		return &protocol.Error{Code: protocol.LostSuffix, Actual: p.next, To: reply.Start, Epoch: epoch,
			Detail: fmt.Sprintf("the messages that were read at offsets [%d, %d) are no longer in the log:", reply.Start, p.lastEnd),
			Hint:   fmt.Sprintf("read from offset %d", reply.Start)}
	})
}
