package native

import (
	"cmp"
	"context"
	"errors"

	"github.com/millrace-mq/millrace/protocol"
)

// JoinPool makes the connection a pool consumer of an existing queue of either kind. Unsubscribe ends the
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

// Wait waits for the response. If the subscription has ended, the error is the reason for that. If the reason has not
// arrived, it is NotLeader, so that the caller subscribes again and either succeeds or learns the reason.
func (s Settling) Wait(ctx context.Context, reply *protocol.SettleReply) error {
	payload, err := s.response.wait(ctx)
	switch {
	case err == nil:
		return reply.Decode(payload)
	case errors.Is(err, ErrLinkClosed) || ctx.Err() != nil:
		return unknownOutcome(err)
	case errors.Is(err, protocol.UnknownSubscription):
		return cmp.Or[error](s.sub.Err(), &protocol.Error{Code: protocol.NotLeader, Detail: "the subscription has ended"})
	}
	return err
}

// Settle acks or nacks messages for a request that has no subscription of its own. The broker takes a SETTLE only
// within a subscription, so this subscribes, settles and unsubscribes, all with one write. It calls sent once the
// subscription has started, and then waits for the response.
func (s *Session) Settle(ctx context.Context, topic string, partition uint32, m protocol.QueueSubscribe, items []protocol.SettleItem, reply *protocol.SettleReply, sent func()) error {
	build := func(id uint32) Message {
		m.Subscription = id
		return &m
	}
	return s.onHandle(ctx, partitionName{topic, partition}, linkUse{traffic: jobs}, func(h *handle) error {
		sub := &Subscription{handle: h, session: s, Inbox: NewInbox()}
		defer sub.release()
		l, settling := h.link, Settling{sub, &pending{done: make(chan struct{})}}
		var starting *pending
		l.together(func() {
			starting = sub.queueStart(protocol.OpQueueSubscribe, build)
			l.request(l.nextSequence(), protocol.OpSettle, 0, 0, "", &protocol.Settle{Subscription: sub.id, Items: items}, settling.response.answer)
			sub.queueEnd(nil)
		})
		_, err := starting.wait(ctx)
		switch {
		case err == nil:
			sent()
			return settling.Wait(ctx, reply)
		case errors.Is(err, ErrLinkClosed), errors.Is(err, ctx.Err()):
			// The SETTLE went out in the same write, so it may have taken effect.
			return unknownOutcome(err)
		case errors.Is(err, protocol.NotLeader): // a node that forwards also answers so if it loses the leader's response
			if outcome := settling.Wait(ctx, reply); outcome == nil || errors.Is(outcome, protocol.UnknownOutcome) {
				return outcome
			}
		}
		return err
	})
}
