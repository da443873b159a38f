package partition

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/internal/base/guarded"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/internal/broker/partition/filters"
	"github.com/millrace-mq/millrace/internal/broker/partition/meter"
	"github.com/millrace-mq/millrace/internal/broker/partition/rate"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// LeaveGrace is how long a consumer's leases outlive its connection, in ns. A consumer that reconnects with the
	// same number keeps them.
	LeaveGrace = int64(time.Second)
	// maxConsumers bounds the consumers of a subscription in one partition.
	maxConsumers = 10_000
)

// ConsumerOptions identify a consumer.
type ConsumerOptions struct {
	Create   bool   // create the subscription if it does not exist
	Consumer uint64 // chosen by the consumer and kept across its connections; not 0
	Holder   string // a display name

	// Detached is protocol.QueueDetached: neither joining nor leaving changes the deadlines of the consumer's leases.
	Detached bool

	// Ascending is protocol.QueueAscending: one pass over the ready messages, from the offset in the spec's From.
	Ascending bool

	// LateAcks is protocol.QueueLateAcks.
	LateAcks bool

	// Wake is called with no lock held when there may be something to lease or the consumer has ended. It must not
	// block, and may be called once after Close.
	Wake func()
}

func (o *ConsumerOptions) metered() meter.Consumer {
	return meter.Consumer{Consumer: o.Consumer, Holder: o.Holder, Detached: o.Detached, Ascending: o.Ascending}
}

// Consumer is one connection's share of a subscription in one partition.
//
// Ownership: the connection's. Safe for concurrent use.
type Consumer struct {
	// immutable
	queue   *queueHandle
	locked  guarded.Ref[state, consumerState]
	options ConsumerOptions
	turn    wait.Turn // in the waiting list
}

// consumerState is a Consumer with what the lock guards.
type consumerState struct {
	Consumer
	queue  *queueState
	worker *meter.Worker // may be nil

	// visibility is what it was told when it joined, and by which it times its extensions. Its leases would expire
	// under running jobs if a lower setting applied at once. It is 0 for a detached consumer, which joins for each request.
	visibility time.Duration

	next uint64     // where an ascending consumer continues
	pool *poolState // nil = it has standing credit

	lengthen bool // see ExpectExtensions

	damage error // recoverable damage that ended it
}

// Consume adds a consumer to the queue with that generation.
func (p *Core) Consume(generation uint32, spec *protocol.SubscriptionSpec, o ConsumerOptions) (*Consumer, protocol.QueueSubscribeReply, error) {
	var reply protocol.QueueSubscribeReply
	p.filters.FindMatches(filters.Numbered(generation)) // a receive that does not wait would take the queue for empty
	st, err := p.openServedForChange()
	if err != nil {
		return nil, reply, p.noteRefused(generation, activity.OfDelivery, err)
	}
	defer st.UnlockAll()
	q := st.queues[generation]
	if q == nil {
		return nil, reply, NoSubscription(p.topic.Name(), spec.Name)
	}
	if err := q.refuseAfterDamage(); err != nil && !o.Detached {
		return nil, reply, err
	}
	limit := uint64(maxConsumers)
	if q.machine.InFlight(o.Consumer) > 0 { // it must join to settle its jobs, over HTTP with every request
		limit *= 2
	}
	if n := uint64(len(q.consumers)); n >= limit {
		return nil, reply, &protocol.Error{Code: protocol.Quota, Detail: "consumers of queue " + spec.Name,
			Actual: n + 1, Limit: limit, Setting: "consumers"}
	}
	c := &consumerState{queue: q, next: spec.From.Value, worker: q.metered().JoinWorker(o.metered())}
	c.Consumer = Consumer{queue: &q.queueHandle, locked: guarded.RefTo(st, c), options: o, turn: wait.Turn{Wake: o.Wake}}
	if !o.Detached {
		c.visibility = q.visibility()
	}
	q.consumers[c] = struct{}{}
	q.numbers[o.Consumer]++
	p.topic.SubscriptionUsed(generation)
	q.advanceAndExpire(p.rt.Now())
	n := q.machine.InFlight(o.Consumer)
	if !o.Detached {
		n = q.machine.Resume(o.Consumer, st.now, &st.record)
	}
	if _, _, err := st.appendSettled(q); err != nil {
		q.forget(c)
		return nil, reply, err
	}
	return &c.Consumer, protocol.QueueSubscribeReply{Generation: q.generation, VisibilityMillis: uint32(q.spec.Settings.Get(protocol.SettingVisibility)),
		Resumed: uint32(n), End: p.reader.Stretch(false).End(), Epoch: p.served.Epoch()}, nil
}

// Lease leases at most credit messages and appends the grants to dst. If there are none, Wake is called when there may
// be some. If wait is not 0, the grants may be sent only once the partition is durable up to that index.
//
// Errors: protocol.UnknownSubscription if it was removed; those of the log. The consumer has ended then.
func (h *Consumer) Lease(credit int, dst []protocol.Grant) (grants []protocol.Grant, wait uint64, err error) {
	h.queue.findReplacements()
	drawn := h.drawTokens(credit, [protocol.Lanes]bool{})
	defer h.queue.returnTokens(&drawn)
	st, err := h.lockForLease()
	if err != nil {
		return dst, 0, err
	}
	c := h.locked.In(st)
	q := c.queue
	seen := q.advanceAndExpire(st.now)
	if drawn.Tokens == 0 && q.sharesRate() {
		if ready, _ := q.leasable(c.options.Consumer); highestLane(&ready) < protocol.Lanes { // since the draw
			q.limiter.HoldBack(st.now, 0)
		}
	}
	grants, wait, met, err := c.lease(credit, &drawn, queue.Filter{}, dst)
	more := q.machine.Ready() > 0
	empty := err == nil && len(grants) == len(dst)
	q.notifier.saw(seen.Offset)
	full := false
	if empty {
		full = q.machine.InFlight(c.options.Consumer) >= int(q.spec.Settings.Get(protocol.SettingConsumerInFlight))
		full = full || c.options.Ascending && more // the ready messages are before its position
		q.waiting.Add(&c.turn, full)
		q.part.rt.Counts.NoteLimits(met)
	}
	st.closeReader()
	verifyFrom := c.firstVerified()
	st.unlock(q)
	q.wakeNext(more && (!empty || full || met&queue.MetScanLimit != 0))
	c.verifyRetries(grants[len(dst):], verifyFrom)
	return grants, wait, err
}

// lockForLease locks the state, unless it fails, for example because the consumer has ended.
func (h *Consumer) lockForLease() (*state, error) {
	p := h.queue.part
	st, err := p.openServedForChange()
	if err != nil {
		return nil, p.noteRefused(h.queue.generation, activity.OfDelivery, err)
	}
	c := h.locked.In(st)
	switch {
	case c.queue.removed:
		err = NoSubscription(p.topic.Name(), c.queue.spec.Name)
	case c.pool != nil && c.pool.superseded:
		err = errSuperseded(c.options.Consumer)
	default:
		return st, nil
	}
	st.Unlock()
	return nil, err
}

// consumerShare divides the ready messages equally among the consumers that wait.
func (q *queueState) consumerShare() uint64 {
	others := uint64(q.waiting.Len() + q.turns)
	return max(1, (q.machine.Ready()+others)/(others+1))
}

// lease leases the messages that filter allows, and appends the records.
func (c *consumerState) lease(credit int, drawn *rate.Permit, filter queue.Filter, dst []protocol.Grant) (_ []protocol.Grant, wait uint64, met queue.Outcome, _ error) {
	q := c.queue
	p := q.part
	st := q.state
	if q.sharesRate() {
		credit = min(credit, drawn.Tokens)
	} else {
		credit = min(credit, q.allowance())
	}
	var limits queue.Outcome
	if p.appender.NoSpaceToLease() && q.machine.Ready() > 0 {
		_ = p.noteRefused(q.generation, activity.OfDelivery, errNoSpaceToLease) // it returns its argument
	}
	if p.appender.NoSpaceToLease() && q.machine.Counts().Leased == 0 { // an error ends the subscription, which running jobs need for their acks
		return dst, 0, met, p.served.At(errNoSpaceToLease)
	}
	if q.holdsTooMuch() {
		credit, limits = 0, queue.MetHoldLimit
	}
	if q.waitsForFilter() {
		credit = 0
	}
	q.flows.CancelLateMembers()
	q.flows.WithdrawCallbacks()
	r := c.leaseRequest()
	r.Credit, r.Ascending, r.From = int(min(uint64(credit), q.consumerShare())), c.options.Ascending, c.next
	filter.Detached = c.options.Detached
	for again := true; again; {
		st.leases.Grants = st.leases.Grants[:0]
		q.flows.SetPreferred(&r)
		met = limits | q.machine.LeaseFiltered(r, filter, st.now, &st.leases, &st.record)
		again = len(st.leases.Grants) == 0 && len(st.record.Items) > 0 // the record filled up with expiries
		again = again && st.steps > 0 && st.readError == nil
		p.rt.Counts.NoteSuperseded(st.record.Items)
		st.collect()
	}
	q.requestRedriveSearch()
	q.requestKeyReading()
	limited := q.limiter.PerDay != 0
	// With a rate, a leader that is cut off must not keep delivering beside its successor.
	committed := q.spec.Settings.Get(protocol.SettingLeaseCommitted) == 1 || limited && p.served.Replicated()
	if len(st.leases.Grants) > 0 {
		st.collectLeases()
		if c.lengthen {
			c.lengthenLeases()
		}
	}
	dying := st.dying
	index, err := st.appendRecords(committed)
	if err != nil {
		return dst, 0, met, p.noteRefused(q.generation, activity.OfDelivery, err)
	}
	if dying {
		p.rt.DeadLetters.Request(p.letterSender)
	}
	if len(st.leases.Grants) > 0 {
		c.next = st.leases.Grants[len(st.leases.Grants)-1].End()
		p.rt.Counts.Leases.Add(uint64(len(st.leases.Grants)))
		boundary.Reached("lease-appended")
	}
	if !committed || len(st.leases.Grants) == 0 {
		index = 0
	}
	if limited {
		q.limiter.Spend(st.leases.Grants, drawn, index, st.now)
		drawn.KeepTurn = len(st.leases.Grants) == 0 && met&(queue.MetLastAttempt|queue.MetScanLimit) != 0
	}
	if len(st.leases.Grants) == 0 {
		return dst, 0, met, st.readRefusal()
	}
	return append(dst, st.leases.Grants...), index, met, nil
}

// leaseRequest returns a request of the consumer, without credit.
func (c *consumerState) leaseRequest() queue.LeaseRequest {
	r := c.queue.messageReads()
	r.Consumer, r.Holder, r.Term = c.options.Consumer, c.options.Holder, c.queue.part.served.Replication().Term()
	r.MinVisibility = c.visibility
	return r
}

// visibility returns the present setting.
func (q *queueState) visibility() time.Duration {
	return time.Duration(q.spec.Settings.Get(protocol.SettingVisibility)) * time.Millisecond
}

// Settle applies the items in order and lists the refused ones in reply. The others are in the log up to index, which
// is 0 if nothing was appended.
//
// Errors: protocol.UnknownSubscription and those of the log; nothing took effect.
func (h *Consumer) Settle(items []protocol.SettleItem, reply *protocol.SettleReply) (index uint64, err error) {
	p := h.queue.part
	p.releaseDamaged(items)
	st, err := p.openServedForChange()
	if err != nil {
		return 0, p.noteRefused(h.queue.generation, activity.OfSettlement, err)
	}
	c := h.locked.In(st)
	q := c.queue
	if q.removed {
		st.Unlock()
		return 0, NoSubscription(p.topic.Name(), q.spec.Name)
	}
	now, timed := st.now, st.meters != nil && p.rt.Counts.Settles.Load()%env.TimedOneOf == 0
	st.record.Generation = q.generation
	q.machine.Mark = q.deadLetterMark()
	leased := int64(0)
	for i := range items {
		if i == 0 || items[i].Lease != items[i-1].Lease {
			leased = q.machine.LeasedAt(items[i].Lease)
		}
		if err := c.settle(&items[i], now); err != nil {
			e := code.CodeOf(err)
			reply.Refuse(uint32(i), e.Code, e.Text())
			continue
		}
		q.metered().Measure(c.worker, &items[i], leased, now)
		if timed && leased > 0 && items[i].Verb == protocol.SettleAck {
			st.meters.QueueProcessing.ObserveMany(now-leased, uint64(items[i].Records))
		}
	}
	boundary.Reached("settle-received")
	index, ready, err := st.appendSettled(q)
	boundary.Reached("settle-appended")
	st.unlock(q)
	q.refresh(ready)
	p.rt.Counts.Settles.Add(uint64(len(items)))
	p.rt.Counts.SettleRefusals.Add(uint64(len(reply.Refused)))
	return index, p.noteRefused(q.generation, activity.OfSettlement, err)
}

// settle applies one item.
func (c *consumerState) settle(it *protocol.SettleItem, now int64) error {
	machine, record := c.queue.machine, &c.queue.state.record
	if it.Verb == protocol.SettleSnooze {
		if err := c.queue.part.served.RequireLevel(meta.LevelSnooze); err != nil {
			return err
		}
	}
	if it.Verb == protocol.SettleExtend && it.Millis == 0 && c.visibility > c.queue.visibility() {
		it.Millis = uint32(c.visibility.Milliseconds())
	}
	err := c.queue.settleLeased(c.options.Consumer, it, now)
	reclaims := err != nil && c.mayReclaim(it, err)
	if reclaims {
		err = c.reclaim(it, now)
	}
	if err == nil && it.Verb == protocol.SettleExtend {
		c.queue.noteProgress(c.options.Consumer, it)
	}
	if reclaims {
		return err
	}
	if !c.options.LateAcks || it.Records != 1 || !errors.Is(err, protocol.LeaseLost) {
		return err
	}
	if it.Lease == protocol.AnyLease && it.Verb != protocol.SettleRelease && it.Verb != protocol.SettleDead && c.queue.part.served.Allows(meta.LevelAnyLease) {
		return c.settleAnyLease(*it, now)
	}
	if it.Verb == protocol.SettleAck && machine.AckUnleased(it.Base, now, record) {
		return nil
	}
	return err
}

// appendSettled appends the decisions in state.record, starts dead-lettering if they require it, and reports whether q
// has ready messages.
func (st *state) appendSettled(q *queueState) (index uint64, ready bool, err error) {
	p := st.part
	st.collect()
	dying := st.dying
	index, err = st.appendRecords(p.served.VisibleWhenDurable())
	if dying && err == nil {
		boundary.Reached("dying-appended")
		p.rt.DeadLetters.Request(p.letterSender)
	}
	return index, err == nil && q.machine.Ready() > 0, err
}

// Undeliverable takes back grants whose frames are damaged or removed. Damaged messages count as dead, removed ones as
// expired, and the rest are released without using an attempt. So are damaged ones that another replica may hold.
//
// Errors: protocol.Throttled in that case, and closing the consumer starts a handover;
// why, if it is any other error; those of the log.
func (h *Consumer) Undeliverable(grants []protocol.Grant, why error) error {
	p := h.queue.part
	log, err := p.served.Ready()
	if err != nil {
		return err
	}
	var corrupt *storage.CorruptError
	var outside *storage.RangeError
	if !errors.As(why, &corrupt) && !errors.As(why, &outside) {
		return why
	}
	recoverable := p.served.Recoverable(why)
	if recoverable {
		_ = p.reader.Verify(corrupt.From) // for its effect: slicing a frame does not record its damage
	}
	if outside != nil {
		if err := h.queue.catchUpWithTrim(); err != nil {
			return err
		}
	}
	st, err := p.openStateForChange()
	if err != nil {
		return err
	}
	c := h.locked.In(st)
	q := c.queue
	st.record.Generation = q.generation
	now := p.rt.Now()
	for i := range grants {
		it := protocol.SettleItem{Verb: protocol.SettleRelease, Lease: grants[i].Lease, Base: grants[i].Base, Records: grants[i].Records}
		if err := q.machine.Settle(c.options.Consumer, &it, now, &st.record); err != nil && !errors.Is(err, protocol.LeaseLost) {
			p.rt.Log.Error("cannot release a lease", "error", p.served.At(err))
		}
	}
	remedy := ""
	if recoverable {
		c.damage, remedy = why, q.reportDamage(corrupt)
	} else if corrupt != nil {
		end := max(corrupt.To, corrupt.From+1)
		for at := corrupt.From; at < end; {
			if at = q.machine.Bury(at, end, meter.ReasonDamaged, &st.record); at < end {
				st.collect()
			}
		}
		p.rt.Log.Error("damaged messages are marked as dead in a queue", "subscription", q.spec.Name, "error", p.served.At(why))
	} else {
		q.trimTo(log.Start())
		for i := range grants { // a gap after the start of the log
			q.vanish(grants[i].Base, min(grants[i].End(), outside.Start), now)
		}
	}
	_, ready, err := st.appendSettled(q)
	st.unlock(q)
	q.refresh(ready)
	if err == nil && recoverable {
		return &protocol.Error{Code: protocol.Throttled, Detail: "the messages wait for another replica to lead: " + why.Error(), Hint: "see millrace cluster status; " + remedy}
	}
	return err
}

// Rest stops waiting for messages. The consumer keeps its leases and may settle them.
func (h *Consumer) Rest() {
	h.queue.waiting.Remove(&h.turn)
	st := h.queue.part.lockState()
	c := h.locked.In(st)
	q := c.queue
	c.pool.leave()
	ready := q.machine.Ready() > 0
	st.Unlock()
	q.refresh(ready) // pass on a wake-up that it did not use
}

// Close ends the consumer. Its leases last for at most LeaveGrace.
func (h *Consumer) Close() { h.end(LeaveGrace) }

// Suspend is Close during a shutdown, when the consumer cannot reconnect: its leases keep their deadlines.
func (h *Consumer) Suspend() { h.end(math.MaxInt64) }

func (h *Consumer) end(grace int64) {
	p := h.queue.part
	h.queue.waiting.Remove(&h.turn)
	st := p.lockState()
	c := h.locked.In(st)
	q := c.queue
	c.pool.leave()
	if _, in := q.consumers[c]; in {
		back := q.forget(c) // it has already reconnected
		if !back && !q.removed && !c.options.Detached {
			lastGrace := grace
			if c.pool != nil {
				lastGrace = max(grace, lastAttemptGrace)
			}
			q.machine.DisconnectWithGrace(c.options.Consumer, st.now, grace, lastGrace)
		}
		p.topic.SubscriptionUsed(q.generation)
	}
	ready, damage := q.machine.Ready() > 0, c.damage
	st.unlock(q)
	p.served.HandOverFor(damage) // only now, because a handover would refuse the release of its unsent grants
	q.refresh(ready)             // pass on a wake-up that it did not use
}

// refresh is wakeNext after a change that may have freed the in-flight slots or keys of waiting consumers.
func (h *queueHandle) refresh(ready bool) {
	h.waiting.Refresh()
	h.wakeNext(ready)
}

// forget removes c and reports whether another connection has the same consumer number.
func (q *queueState) forget(c *consumerState) (more bool) {
	delete(q.consumers, c)
	q.meter.Workers.Leave(c.worker, c.options.metered(), q.state.now)
	number := c.options.Consumer
	if q.numbers[number]--; q.numbers[number] == 0 {
		delete(q.numbers, number)
		return false
	}
	return true
}

// errNoSpaceToLease refuses a worker while Appender.NoSpaceToLease holds.
var errNoSpaceToLease = fmt.Errorf("%w: no job is leased, because the rest of the reserve is kept for deletions", storage.ErrNoSpace)
