package partition

import (
	"context"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// This file makes max_in_flight one limit for all partitions of a queue. rate.Slots has the rules.

// slotPassers is how many queues pass on their slots at a time, so that one slow node does not delay all.
const slotPassers = 16

// leased returns how many slots the partition uses.
func (q *queueState) leased() int { return int(q.machine.Counts().Leased) }

// configureSlots gives the slots the present limit and number of partitions. The state machine enforces the limit alone
// when there is one partition.
func (q *queueState) configureSlots() {
	p := q.part
	partitions := p.topic.Settings().Partitions
	if partitions > 1 && p.rt.queuePeers.Load() != nil {
		q.limiter.Slots.Configure(int(q.spec.Settings.Get(protocol.SettingMaxInFlight)), partitions)
	}
}

// noteSlots does the bookkeeping for the slots of a changed queue, before the state's lock is released.
func (q *queueState) noteSlots() {
	leased := q.leased()
	if q.limiter.Slots.Shared() { // the limit or the number of partitions may have changed
		q.configureSlots()
	}
	q.limiter.Slots.UpdateGate(leased)
	if q.limiter.Slots.ShouldPassOn(leased) {
		q.part.rt.freedSlots.Put(&q.queueHandle)
	}
}

// slotTurn returns the partition's place in the line for slots.
func (q *queueState) slotTurn() clusterapi.SlotTurn {
	turn := clusterapi.SlotTurn{Partition: q.part.number}
	if q.machine.Ready() > 0 { // no slot is kept for jobs that were cancelled or have expired
		turn.Ticket = q.limiter.Slots.Ticket(q.state.now)
	}
	if turn.Ticket != 0 && q.isStrict() {
		ready, _ := q.machine.Leasable(0)
		turn.Lane = highestLane(&ready)
	}
	return turn
}

// sharesSlots reports whether the limit of the whole queue applies to the consumer. Kafka's protocol gives a share group
// its limit for each partition. An ascending consumer is an operator's tool, which holds messages of all partitions.
func (c *consumerState) sharesSlots() bool {
	ofShareGroup := c.pool != nil && c.pool.batches
	return !ofShareGroup && !c.options.Ascending
}

// claimSlots gets the slots for a lease of up to credit messages, unless the partition has them. It asks the other
// partitions, which may be on other nodes. The caller must not hold the lock.
func (h *Consumer) claimSlots(credit int, skip [protocol.Lanes]bool) {
	q := h.queue
	if int64(credit) <= h.slots.Covers.Load() {
		return
	}
	h.slots.Claiming <- struct{}{}
	defer func() { <-h.slots.Claiming }()
	for again := true; again; {
		query, want := h.beginClaim(credit, skip)
		again = want > 0 && q.endClaim((*q.part.rt.queuePeers.Load()).Slots(query), want)
	}
}

// beginClaim claims a slot for each message that the consumer could lease now, and returns their number with the query
// for the other partitions. want is 0 if there is no need to ask them.
func (h *Consumer) beginClaim(credit int, skip [protocol.Lanes]bool) (query clusterapi.SlotQuery, want int) {
	p := h.queue.part
	st, err := p.openAvailable()
	if err != nil { // the lease reports it
		return query, 0
	}
	c := h.locked.In(st)
	q := c.queue
	defer st.unlock(q)
	if q.removed || !c.sharesSlots() {
		return query, 0
	}
	q.configureSlots()
	q.extend(p.tracker.Stable().Offset)
	ready, _ := q.leasable(c.options.Consumer)
	var total uint64
	for lane := range ready {
		if !skip[lane] {
			total += ready[lane]
		}
	}
	leased := q.leased()
	want = int(min(uint64(credit), total))
	if want <= q.limiter.Slots.Covers(leased) {
		return query, 0
	}
	q.limiter.Slots.Claim(leased, want, st.now)
	return clusterapi.SlotQuery{QueuePlace: q.peerAddress(), Turn: q.slotTurn()}, want
}

// endClaim applies the count of the other partitions, and reports whether they must be asked again.
func (h *queueHandle) endClaim(others clusterapi.SlotCount, want int) (again bool) {
	st := h.part.lockState()
	q := h.locked.In(st)
	defer st.unlock(q)
	return q.limiter.Slots.Settle(others, q.leased(), want, st.now)
}

// limitBySlots lowers credit to the slots that the partition has.
func (l *leasing) limitBySlots(credit int) int {
	q := l.consumer.queue
	if credit <= 0 || !l.consumer.sharesSlots() {
		return credit
	}
	q.configureSlots()
	room := q.limiter.Slots.Room(q.leased())
	if room > 0 {
		return min(credit, room)
	}
	// The slots were taken or the messages became ready since claimSlots, and nothing else would wake the consumer.
	if ready, _ := q.leasable(l.consumer.options.Consumer); highestLane(&ready) < protocol.Lanes {
		q.limiter.Slots.RetrySoon(q.state.now)
	}
	return 0
}

// CountSlots answers another partition that counts the slots of a queue. asker is that partition's place in the line.
func (p *Core) CountSlots(generation uint32, asker clusterapi.SlotTurn) clusterapi.SlotCount {
	st, err := p.openAvailable()
	if err != nil {
		return clusterapi.SlotCount{Missing: 1}
	}
	q := p.openQueue(context.Background(), numbered(generation), asItIs).in(st)
	if q == nil {
		st.Unlock()
		return clusterapi.SlotCount{}
	}
	defer st.unlock(q)
	q.configureSlots()
	return q.limiter.Slots.Answer(q.slotTurn(), asker, q.leased(), st.now)
}

// SlotFreed wakes the consumers of a queue that wait for a slot.
func (p *Core) SlotFreed(generation uint32) {
	q, err := p.openQueue(context.Background(), numbered(generation), asItIs).lock(p.openAvailable)
	if err != nil {
		return
	}
	q.limiter.Slots.Freed()
	ready := q.machine.Ready() > 0
	q.state.unlock(q)
	q.refresh(ready)
}

// RunSlots tells the partitions that wait for slots when one is free, until ctx ends.
func (rt *Runtime) RunSlots(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-rt.freedSlots.Filled:
			concurrent.Each(rt.freedSlots.Take(), slotPassers, (*queueHandle).passOnSlot)
		}
	}
}

// passOnSlot checks whether the queue has a free slot, and if so tells the first partition that waits for one, which
// may be this one. That partition in turn passes on the slots that it does not use.
func (h *queueHandle) passOnSlot() {
	p, place := h.part, h.peerAddress()
	st := p.lockState()
	h.locked.In(st).limiter.Slots.BeginPassOn()
	st.Unlock()

	peers := *p.rt.queuePeers.Load()
	all := peers.Slots(clusterapi.SlotQuery{QueuePlace: place})
	all.Add(p.CountSlots(h.generation, clusterapi.SlotTurn{}))

	st = p.lockState()
	next, found := h.locked.In(st).limiter.Slots.NextInLine(all)
	st.Unlock()
	if found {
		place.Partition = next
		peers.SlotFreed(place)
	}
}
