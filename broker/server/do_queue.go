package server

import (
	"math"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// doQueueSubscribe makes the connection a consumer of a queue.
func doQueueSubscribe(c *conn, r *request) (message, error) {
	var m protocol.QueueSubscribe
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	if err := m.Check(); err != nil {
		return nil, err
	}
	return c.subscribeQueue(r, &m, nil)
}

// doPoolSubscribe serves POOL_SUBSCRIBE, which makes the connection a consumer of a queue like QUEUE_SUBSCRIBE. The
// difference is that the client shares one budget of messages among several partitions; see poolDelivery.
func doPoolSubscribe(c *conn, r *request) (message, error) {
	var m protocol.PoolSubscribe
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	public := m
	// Only a pool subscription may set these, so Check does not know them.
	public.Flags &^= jobwire.FlagObserve | jobwire.FlagLeave | jobwire.FlagKeyBatches
	if err := public.Check(); err != nil {
		return nil, err
	}
	return c.subscribeQueue(r, &m.QueueSubscribe, &m)
}

// subscribeQueue creates a consumer of a queue, and a subscription that delivers to it once the response is queued.
// pooled holds the arguments of POOL_SUBSCRIBE, and is nil for QUEUE_SUBSCRIBE.
func (c *conn) subscribeQueue(r *request, m *protocol.QueueSubscribe, pooled *protocol.PoolSubscribe) (message, error) {
	d, err := c.lookupHandle(r)
	if err != nil {
		return nil, err
	}
	if err := c.maySubscribe(m.Subscription); err != nil {
		return nil, err
	}
	if err := c.mayRead(d.topic()); err != nil {
		return nil, err
	}
	detached := m.Flags&protocol.QueueDetached != 0
	if err := c.admitSubscription(detached); err != nil {
		return nil, err
	}
	s := &subscription{conn: c, id: m.Subscription, group: r.group, handle: d, part: d.part, correlation: r.correlation, stop: protocol.NoStop,
		maxFrame: int64(orDefault(c.maxFrame, math.MaxUint32)), credit: int64(m.Credit), queue: &queueDelivery{detached: detached}}
	s.waiter.Wake = s.wake
	s.queue.slicer.init(s)
	wake := s.wake
	if pooled != nil {
		s.queue.pool, wake = &poolDelivery{}, s.wakePool
		s.queue.observes = m.Flags&jobwire.FlagObserve != 0
	}
	ctx, done := c.waitContext(r)
	defer done()
	options := partition.ConsumerOptions{
		Create: m.Flags&protocol.QueueNoCreate == 0, Consumer: m.Consumer, Holder: m.Holder, Ascending: m.Flags&protocol.QueueAscending != 0,
		Detached: s.queue.detached, LateAcks: m.Flags&protocol.QueueLateAcks != 0, Wake: wake}
	consumer, reply, err := d.part.Consume(ctx, &m.Spec, options)
	if err != nil {
		return nil, service.Interrupted(ctx, err)
	}
	if pooled != nil {
		if s.queue.pool.consumer, reply.Resumed, err = partition.JoinPool(consumer, pooled); err != nil {
			consumer.Close()
			return nil, err
		}
	}
	if m.Flags&protocol.QueueWillExtend != 0 {
		partition.ExpectExtensions(consumer, &reply)
	}
	if m.Flags&jobwire.FlagLeave != 0 {
		partition.RetireWorker(consumer)
	}
	s.queue.consumer = consumer
	// An earlier subscription had this ID, and was kept so that its leases could be settled. It ends now that the ID is
	// reused.
	c.endUnsubscribed(func(old *subscription) bool { return old.id == s.id })
	// A subscription that has no credit yet needs no write loop.
	idle := s.startsIdle()
	r.afterResponse = func() {
		s.start(0)
		if !idle {
			c.kick()
		}
	}
	// A late ack names only an offset, so the client gets the topic's id to check that the log is still the same.
	if options.LateAcks {
		return service.Counted{Reply: &reply, Items: int(uint32(d.topic().ID()))}, nil
	}
	return &reply, nil
}

// doSettle only fills SETTLE's entry in handlers. handleFrame batches valid SETTLEs itself, and dispatch refuses the
// others before it calls a handler.
func doSettle(*conn, *request) (message, error) { panic("server: SETTLE was dispatched") }
