package native

import (
	"cmp"
	"context"
	"errors"

	"github.com/millrace-mq/millrace/protocol"
)

// JoinPool makes the connection a pool consumer of an existing queue of either kind. UnsubscribeAll ends the
// subscription.
func (p *Partition) JoinPool(ctx context.Context, in *Inbox, m protocol.PoolSubscribe) (sub *Subscription, reply protocol.QueueSubscribeReply, err error) {
	m.Flags |= protocol.QueueNoCreate
	build := func(id uint32) Message {
		m.Subscription = id
		return &m
	}
	for _, m.Spec.Kind = range []protocol.SubscriptionKind{protocol.KindGroup, protocol.KindSubscriber} {
		sub, err = p.subscribe(ctx, &Subscription{Inbox: in}, protocol.OpPoolSubscribe, build, reply.Decode)
		if !errors.Is(err, protocol.Exists) { // which means the other kind
			break
		}
	}
	return sub, reply, err
}

// Settling is a SETTLE that was sent.
type Settling struct {
	sub      *Subscription
	response *pending
}

// StartSettle sends one SETTLE.
func (s *Subscription) StartSettle(items []protocol.SettleItem) Settling {
	return Settling{s, s.handle.link.post(protocol.OpSettle, "", &protocol.Settle{Subscription: s.id, Items: items})}
}

// Wait waits for the response. If the subscription has ended, the error is the reason for that.
func (s Settling) Wait(ctx context.Context, reply *protocol.SettleReply) error {
	payload, err := s.response.wait(ctx)
	switch {
	case err == nil:
		return reply.Decode(payload)
	case errors.Is(err, ErrLinkClosed) || ctx.Err() != nil:
		return unknownOutcome(err)
	case errors.Is(err, protocol.UnknownSubscription):
		return cmp.Or(s.sub.Err(), err)
	}
	return err
}
