package partition

import (
	"context"
	"math"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/partition/rate"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
)

// This file applies a queue's rate, its limit on jobs in a given time. One token allows one job. With several
// partitions the tokens come from a bucket that partition 0 keeps, and each partition holds a small reserve of them.

// hasAnyRate reports whether the queue has the setting rate or key_rate. The state machine applies key_rate, but both
// settings need a job to start soon after it is leased.
func (h *queueHandle) hasAnyRate() bool { return h.rated.Load() || h.keyRated.Load() }

// sharesRate reports whether the queue's rate is enforced by one token bucket for all partitions, which partition 0
// keeps. Otherwise each partition enforces its part of the rate alone: when there is only one, or when it cannot reach
// the others.
func (q *queueState) sharesRate() bool {
	p := q.part
	return q.limiter.MayShare(q.state.now) && p.topic.Settings().Partitions > 1 && p.rt.queuePeers.Load() != nil
}

// drawTokens gets the tokens for a lease of up to credit messages from the lanes that are not skipped. One token allows
// one job. It uses the partition's reserve if that has any. Otherwise it asks the shared bucket, which may be on
// another node, and asks for enough to refill the reserve too.
func (h *Consumer) drawTokens(credit int, skip [protocol.Lanes]bool) rate.Permit {
	if credit <= 0 || !h.queue.rated.Load() {
		return rate.Permit{}
	}
	want, demand := h.wantedTokens(credit, skip)
	if want == 0 {
		return rate.Permit{}
	}
	taken, room := h.queue.takeReserve(want)
	if taken > 0 {
		return rate.Permit{Tokens: taken}
	}
	grant, err := h.queue.askBucket(clusterapi.TokenRequest{Want: want + room, Demand: demand})
	st := h.queue.part.lockState()
	q := h.queue.locked.In(st)
	defer st.unlock(q)
	q.limiter.NoteAnswer(grant, demand, err, st.now)
	return rate.Permit{Tokens: grant.Tokens, Demand: demand}
}

// takeReserve takes up to want tokens from the reserve: the tokens that the partition keeps so that not every lease has
// to ask another node. room is how many the reserve can then accept, which the caller asks the shared bucket for if it
// got none.
func (h *queueHandle) takeReserve(want int) (taken, room int) {
	st := h.part.lockState()
	defer st.Unlock()
	q := h.locked.In(st)
	taken = min(want, q.limiter.Reserve)
	q.limiter.Reserve -= taken
	return taken, q.reserveRoom()
}

// wantedTokens returns how many tokens the consumer should draw from the shared bucket: one for each message that it
// could lease now. demand describes those messages, if the bucket needs that to choose between partitions.
func (h *Consumer) wantedTokens(credit int, skip [protocol.Lanes]bool) (want int, demand clusterapi.Demand) {
	p := h.queue.part
	st, err := p.openAvailable()
	if err != nil { // the lease reports it
		return 0, demand
	}
	c := h.locked.In(st)
	q := c.queue
	defer st.unlock(q)
	if q.removed || !q.sharesRate() {
		return 0, demand
	}
	q.extend(p.log.Visible().Offset)
	ready, _ := q.leasable(c.options.Consumer)
	var total uint64
	for lane := range ready {
		if skip[lane] {
			ready[lane] = 0
		}
		total += ready[lane]
	}
	if total > 0 && q.sharesByDemand() {
		demand = q.demandOf(&ready)
		if q.isStrict() { // other partitions may have jobs of this lane
			total = ready[demand.Lane]
		}
	}
	if c.sharesSlots() {
		credit = min(credit, q.limiter.Slots.Room(q.leased()))
	}
	return int(min(uint64(credit), total, q.consumerShare())), demand
}

// returnTokens disposes of the tokens that a lease has not spent. It refills the partition's reserve, and gives the
// rest back to the shared bucket for other partitions.
func (h *queueHandle) returnTokens(left *rate.Permit) {
	if left.Tokens == 0 {
		return
	}
	st := h.part.lockState()
	q := h.locked.In(st)
	kept := min(left.Tokens, q.reserveRoom())
	q.limiter.Reserve += kept
	st.Unlock()
	left.Tokens -= kept
	if left.Tokens > 0 {
		_, _ = q.askBucket(clusterapi.TokenRequest{Unused: left.Tokens, KeepTurn: left.KeepTurn, Demand: left.Demand}) // lost tokens only delay jobs
	}
}

// askBucket sends a request to the queue's shared token bucket, in partition 0. The caller must not hold the lock.
func (h *queueHandle) askBucket(r clusterapi.TokenRequest) (clusterapi.TokenGrant, error) {
	r.QueuePlace = h.peerAddress()
	if r.Partition == 0 {
		return h.part.GrantTokens(r)
	}
	return (*h.part.rt.queuePeers.Load()).Tokens(r)
}

// GrantTokens answers a partition that asks for tokens of a queue's rate, or returns unused ones. p is partition 0,
// which keeps the bucket for all partitions. If the queue has strict priorities or fairness, the bucket chooses between
// the partitions by what they have ready. That takes memory, so the queue's size is reported afterwards.
func (p *Core) GrantTokens(r clusterapi.TokenRequest) (clusterapi.TokenGrant, error) {
	st, err := p.openAvailable()
	if err != nil {
		return clusterapi.TokenGrant{}, err
	}
	defer st.Unlock()
	q := p.openQueue(context.Background(), numbered(r.Generation), asItIs).in(st)
	if q == nil || q.limiter.PerDay == 0 { // a change of the queue has reached only one of the two partitions
		return clusterapi.TokenGrant{Wait: rate.BucketRetry}, nil
	}
	if q.sharesByDemand() {
		defer q.reportMemory()
		return q.limiter.GrantByDemand(r, q.isStrict(), st.now), nil
	}
	return q.limiter.Grant(r, st.now), nil
}

// leasable returns how many messages of each lane the consumer could lease now. It adds the partition's own limits to
// those of queue.Queue.Leasable: a stopped queue has none, nor has one that waits for a slot, and a rate allows only as many
// as it has tokens.
func (q *queueState) leasable(consumer uint64) (ready [protocol.Lanes]uint64, met queue.Outcome) {
	if stopped, met := q.stopped(); stopped {
		return ready, met
	}
	if q.limiter.Slots.HoldsBack(q.leased(), q.state.now) {
		return ready, queue.MetMaxInFlight
	}
	ready, met = q.machine.Leasable(consumer)
	allowed := uint64(q.allowance())
	for lane := range ready {
		ready[lane] = min(ready[lane], allowed)
		if ready[lane] == 0 || !q.limiter.HoldsLane(protocol.Lane(lane), q.state.now) {
			continue
		}
		ready[lane] = 0
		if q.isStrict() { // a worker would ask for a lower lane, and get it if its request is delayed
			clear(ready[lane:])
		}
	}
	return ready, met
}

// sharesByDemand reports whether the shared bucket must choose between partitions by what they have ready, instead of
// serving them in order of arrival. The settings strict_lanes and fair need that to hold across partitions.
func (q *queueState) sharesByDemand() bool {
	return q.isStrict() || q.spec.Settings.Get(protocol.SettingFair) != 0
}

// isStrict reports whether the queue has the setting strict_lanes.
func (q *queueState) isStrict() bool { return q.spec.Settings.Get(protocol.SettingStrictLanes) != 0 }

// demandOf describes the jobs that the partition would lease next, so that the shared token bucket can choose between
// partitions. It gives their priority (the highest lane of ready, which must have jobs), their number of keys, and how
// many fit within max_in_flight.
func (q *queueState) demandOf(ready *[protocol.Lanes]uint64) clusterapi.Demand {
	lane := highestLane(ready)
	keys, _ := q.machine.FairKeys()
	inFlightRoom := q.spec.Settings.Get(protocol.SettingMaxInFlight) - q.machine.Counts().Leased
	return clusterapi.Demand{Lane: lane, Keys: max(1, keys[lane]), Ready: int(min(ready[lane], inFlightRoom))}
}

// allowance returns how many messages the queue's rates let this partition lease now. If that is 0, the limiter may
// have set a timer to wake the consumers, so the caller must pass q to state.unlock.
func (q *queueState) allowance() int {
	if !q.hasAnyRate() {
		return math.MaxInt
	}
	return q.limiter.Allowance(&q.part.partLog, q.sharesRate(), q.machine.Ready() > 0, q.state.now)
}

// reserveRoom returns how many more tokens of the queue's rate the partition may keep for later leases. A reserve only
// saves requests to another node, so a standalone broker has none. Nor has a queue whose bucket must choose between
// partitions by priority or fairness.
func (q *queueState) reserveRoom() int {
	if !q.part.partLog.Replicated() || q.sharesByDemand() { // a reserve would be used out of turn
		return 0
	}
	return q.limiter.ReserveRoom(q.part.topic.Settings().Partitions)
}
