package httpapi

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/internal/api/recordjson"
	"github.com/millrace-mq/millrace/protocol"
)

type receiveInput struct {
	queuePath
	Max        uint32   `query:"max" json:"max" default:"1" range:"1-1000" doc:"Messages."`
	Wait       duration `query:"wait" json:"wait" doc:"If no message is ready, wait this long for one. At most 5m."`
	Visibility duration `query:"visibility" json:"visibility" doc:"How long the messages stay leased, at most 12h. Default: the queue's setting."`
	Consumer   string   `query:"consumer" json:"consumer" doc:"The worker's name in traces and dead letters. Default: its address."`
	Create     bool     `query:"create" json:"create" default:"true" doc:"Create a missing topic, and a missing queue, which starts at the beginning of the topic."`
}

type leasedMessage struct {
	Receipt string `json:"receipt" doc:"Settles the message, on any node."`
	Attempt uint16 `json:"attempt" doc:"1 for the first delivery."`
	message
}

type received struct {
	Messages   []withContent[leasedMessage] `json:"messages"`
	Visibility float64                      `json:"visibility_seconds" doc:"How long the leases last."`
}

// receiver leases messages for one request, under a consumer number of its own.
//
// It subscribes to one partition after another, each time with the credit that is still missing, so a queue with a
// backlog leases exactly what was asked for. Partitions with nothing ready stay subscribed while the request waits.
// If several of them then deliver at once, the surplus is released, which counts no attempt.
type receiver struct {
	*exchange
	session  *session
	in       *receiveInput
	consumer uint64
	inbox    *native.Inbox

	subs    []*native.Subscription
	credit  []int // by slot: what it may still deliver at once; 0 after it has reported that nothing is ready
	out     received
	taken   []receipt
	surplus []settlement
	size    int   // bytes of out
	failed  error // of a partition; reported if no other partition has a message
	waited  bool  // on every partition of the queue
}

func receive(x *exchange, s *session, in *receiveInput) (received, error) {
	names := protocol.QueueSubscribe{Consumer: 1, Holder: in.Consumer, Spec: protocol.SubscriptionSpec{Name: in.Queue}}
	err := cmp.Or(in.Wait.atMost("wait", maxWait), in.Visibility.atMost("visibility", maxVisibility), names.Check())
	if err != nil {
		return received{}, err
	}
	timer := time.NewTimer(time.Duration(in.Wait))
	defer timer.Stop()
	for mayCreate, pause := in.Create, time.Millisecond; ; pause = min(2*pause, time.Second) {
		r := &receiver{exchange: x, session: s, in: in, consumer: rand.Uint64() | 1, inbox: native.NewInbox(), out: received{Messages: []withContent[leasedMessage]{}}}
		err := r.finish(r.collect(timer.C))
		mayCreate = mayCreate && !r.waited // a queue that is deleted during the wait stays deleted
		switch {
		case mayCreate && (errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.UnknownSubscription)):
			if mayCreate, err = false, r.createQueue(); err != nil {
				return received{}, err
			}
		case native.Transient(err):
			select {
			case <-time.After(pause):
			case <-timer.C:
				return received{}, err
			case <-x.r.Context().Done():
				return received{}, err
			}
		default:
			return r.out, err
		}
	}
}

// createQueue creates the queue, and its topic if that is missing.
func (r *receiver) createQueue() error {
	ctx, cancel := context.WithTimeout(r.r.Context(), requestTimeout)
	defer cancel()
	_, err := r.session.Ask(ctx, protocol.OpSubscriptionCreate, protocol.SubscriptionIfMissing, r.in.Topic, &protocol.SubscriptionSpec{Name: r.in.Queue})
	return err
}

// joinQueue subscribes to one partition of a queue as a detached consumer.
func joinQueue(ctx context.Context, s *session, topic string, partition uint32, in *native.Inbox, slot int, m protocol.QueueSubscribe) (sub *native.Subscription, reply protocol.QueueSubscribeReply, err error) {
	m.Flags = protocol.QueueNoCreate | protocol.QueueDetached
	var payload []byte
	for _, m.Spec.Kind = range []protocol.SubscriptionKind{protocol.KindGroup, protocol.KindSubscriber} { // EXISTS means the other kind
		sub, payload, err = s.Subscribe(ctx, topic, partition, in, slot, protocol.OpQueueSubscribe, func(id uint32) native.Message { m.Subscription = id; return &m })
		if !errors.Is(err, protocol.Exists) {
			break
		}
	}
	if err == nil {
		err = reply.Decode(payload)
	}
	return sub, reply, err
}

func (r *receiver) missing() int {
	if r.replyFull(r.size) {
		return 0
	}
	return int(r.in.Max) - len(r.taken)
}

// collect leases messages until it has enough, has some and no more are ready, or the wait is over.
func (r *receiver) collect(timer <-chan time.Time) error {
	// A client that leaves does not interrupt a subscription request: finish has to learn of every lease.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.r.Context()), requestTimeout)
	defer cancel()
	facts, err := r.session.Inspect(ctx, r.in.Topic, false)
	if err != nil {
		return err
	}
	order, led := visitingOrder(facts, r.rotation.Add(1))
	n := len(order)
	r.subs, r.credit = make([]*native.Subscription, n), make([]int, n)
	m := protocol.QueueSubscribe{Consumer: r.consumer, Holder: cmp.Or(r.in.Consumer, "http "+r.peer.addr.Addr().String()), Spec: protocol.SubscriptionSpec{Name: r.in.Queue}}
	for opened := 0; opened < n && r.missing() > 0 && (opened < led || len(r.taken) == 0); {
		wave := min(n-opened, max(1, opened/2)) // grows, so that an empty queue of many partitions needs few round trips
		if opened < led {
			wave = min(wave, led-opened)
		}
		m.Credit = uint32(r.missing())
		visibility := make([]uint32, wave)
		err := native.Each(wave, native.SubscribeShare, func(i int) (err error) {
			slot := opened + i
			var reply protocol.QueueSubscribeReply
			r.subs[slot], reply, err = joinQueue(ctx, r.session, r.in.Topic, order[slot], r.inbox, slot, m)
			if err == nil {
				r.credit[slot], visibility[i] = int(m.Credit), reply.VisibilityMillis
			}
			return err
		})
		if err != nil && !ofOnePartition(err) {
			return err
		}
		for _, millis := range visibility {
			r.out.Visibility = max(r.out.Visibility, float64(millis)/1000)
		}
		opened, r.failed = opened+wave, cmp.Or(r.failed, err)
		if err := r.drain(ctx); err != nil {
			return err
		}
	}
	for len(r.taken) == 0 && r.failed == nil {
		r.waited = true
		arrived, err := r.inbox.Wait(r.r.Context(), timer, r.stopping.Done())
		if arrived == nil {
			return err
		}
		r.take(arrived)
	}
	ctx, cancel = context.WithTimeout(r.r.Context(), time.Second)
	defer cancel()
	return cmp.Or(r.failed, r.drain(ctx))
}

// visitingOrder lists the partitions for one receive, and counts those at the start that have a leader. A request
// waits for the leaders of the rest only if it has found no message.
func visitingOrder(facts native.TopicFacts, turn uint32) (order []uint32, led int) {
	partial := facts.Led.Partial(facts.Partitions)
	var last []uint32
	first := facts.Led.InTurn(turn, facts.Partitions)
	for i := range facts.Partitions {
		if n := (first + i) % facts.Partitions; partial && !slices.Contains(facts.Led, n) {
			last = append(last, n)
		} else {
			order = append(order, n)
		}
	}
	return append(order, last...), len(order)
}

// ofOnePartition reports whether the other partitions of a queue may work in spite of an error.
func ofOnePartition(err error) bool {
	return errors.Is(err, protocol.NoQuorum) || errors.Is(err, protocol.ReadOnly) || errors.Is(err, protocol.StorageFailed) || errors.Is(err, protocol.Corrupt)
}

// drain takes deliveries until the request has enough or every partition has delivered what is ready.
func (r *receiver) drain(ctx context.Context) error {
	for slot := 0; slot < len(r.credit) && r.missing() > 0; {
		if r.credit[slot] <= 0 {
			slot++
			continue
		}
		arrived, err := r.inbox.Wait(ctx, nil, nil)
		if err != nil {
			return err
		}
		r.take(arrived)
	}
	return nil
}

// take adds leased messages to the response, and those that do not fit to the surplus.
func (r *receiver) take(arrived []native.Delivery) {
	for i := range arrived {
		d := &arrived[i]
		slot := d.Sub.Slot
		if len(d.Grants) == 0 { // nothing more is ready, or the subscription ended
			r.credit[slot], r.failed = 0, cmp.Or(r.failed, d.Err)
			continue
		}
		if r.credit[slot] == 0 { // it was waiting; if it has more, that follows at once
			r.credit[slot] = r.missing()
		}
		grants := d.Grants
		for _, g := range grants {
			r.credit[slot] -= int(g.Records)
		}
		r.credit[slot] = max(r.credit[slot], 0)
		err := d.EachFrame(func(f protocol.Frame) (bool, error) {
			prelude, records := f.Prelude(), protocol.Records(f)
			for len(grants) > 0 && r.missing() > 0 && records.Next() {
				record := &records.Record
				for len(grants) > 0 && r.missing() > 0 && grants[0].Base >= record.Offset && grants[0].Base < record.Offset+uint64(record.Span) {
					r.add(d.Sub.Partition(), &grants[0], prelude.EffectiveLane(), record)
					if grants[0].Base, grants[0].Records = grants[0].Base+1, grants[0].Records-1; grants[0].Records == 0 {
						grants = grants[1:]
					}
				}
			}
			return true, records.Err()
		})
		if r.failed = cmp.Or(r.failed, err); err != nil {
			continue // released, unreadable messages would return at once; their lease runs out and counts an attempt
		}
		for _, g := range grants {
			r.surplus = append(r.surplus, settlement{receipt{d.Sub.Partition(), r.consumer, g.Lease, g.Base}, g.Records})
		}
	}
}

// add appends the first message of a grant to the response.
func (r *receiver) add(partition uint32, g *protocol.Grant, lane protocol.Lane, record *protocol.Record) {
	taken := receipt{partition, r.consumer, g.Lease, g.Base}
	content := recordjson.AppendContent(nil, record)
	r.charge(len(content))
	r.taken, r.size = append(r.taken, taken), r.size+len(content)
	r.out.Messages = append(r.out.Messages, withContent[leasedMessage]{leasedMessage{taken.encode(&r.in.queuePath), g.Attempt,
		message{r.in.Topic, partition, g.Base, instant(record.Timestamp), laneText(lane)}}, content})
}

// finish ends the subscriptions, releases the surplus and applies the visibility. It returns err unless there are
// messages to answer with.
func (r *receiver) finish(err error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.r.Context()), requestTimeout)
	defer cancel()
	if err := native.UnsubscribeAll(r.subs)(ctx); err != nil {
		r.options.Log.Debug("leases of a receive may last until their deadline", "error", err)
	}
	r.take(r.inbox.Take())
	taken := settlements(r.taken)
	if gone := cmp.Or(r.r.Context().Err(), r.checkLogin()); gone != nil {
		r.surplus, taken, err = append(r.surplus, taken...), nil, gone
	}
	if len(r.surplus) > 0 {
		if failed := errors.Join(settle(ctx, r.session, &r.in.queuePath, r.surplus, protocol.SettleItem{Verb: protocol.SettleRelease})...); failed != nil {
			r.options.Log.Debug("surplus leases of a receive last until their deadline", "error", failed)
		}
	}
	if len(taken) == 0 {
		return err
	}
	if r.in.Visibility == 0 {
		return nil
	}
	r.out.Visibility = time.Duration(r.in.Visibility).Seconds()
	errs := settle(ctx, r.session, &r.in.queuePath, taken, protocol.SettleItem{Verb: protocol.SettleExtend, Millis: r.in.Visibility.millis()})
	extended := r.out.Messages[:0] // withholding these because of the others would cost them an attempt
	for i, m := range r.out.Messages {
		if errs[i] == nil {
			extended = append(extended, m)
		}
	}
	if r.out.Messages = extended; len(extended) > 0 {
		return nil
	}
	return errs[0]
}
