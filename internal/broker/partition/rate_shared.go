package partition

import (
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/protocol"
)

// The partitions of a queue share the token bucket of partition 0. Each draws tokens right before a lease and gives back
// what it did not use, except for a small reserve, so none can save up a burst.

const (
	// longestTokenWait is how often a partition asks again, in case those before it in line have left.
	longestTokenWait = time.Second
	// turnGrace is how late a partition may ask again without losing its place in line.
	turnGrace = time.Second
	// bucketRetry is the pause after a request for tokens has failed.
	bucketRetry = 250 * time.Millisecond
	// reserveTime is how much of the rate all partitions together may draw ahead, to save calls to another node.
	reserveTime = 100 * time.Millisecond
)

// rateTurn is a partition that waits for a token.
type rateTurn struct {
	partition uint32
	until     int64 // when it loses its place
}

// permit is the tokens that one lease request has drawn and not used yet.
type permit struct {
	tokens   int
	demand   seam.Demand // for which they were drawn
	keepTurn bool        // the client has to repeat the request to get a message
}

// sharesRate reports whether the partition draws on the bucket of partition 0. state.mu is held.
func (q *queueState) sharesRate() bool {
	p := q.part
	return q.limiter.perDay != 0 && p.topic.Settings().Partitions > 1 && p.state.now >= q.limiter.aloneUntil &&
		p.rt.queuePeers.Load() != nil && (!p.Replicated() || p.served.Allows(meta.LevelSharedRates))
}

// drawTokens gets the tokens for a lease of up to credit messages from the lanes that are not skipped. No lock is held.
func (c *Consumer) drawTokens(credit int, skip [protocol.Lanes]bool) permit {
	q, p := c.queue, c.queue.part
	if credit <= 0 || !q.rated.Load() {
		return permit{}
	}
	want, demand := c.wantedTokens(credit, skip)
	if want == 0 {
		return permit{}
	}
	taken, room := q.takeReserve(want)
	if taken > 0 {
		return permit{tokens: taken}
	}
	grant, err := q.askBucket(seam.TokenRequest{Want: want + room, Demand: demand})
	l, now := &q.limiter, p.lockState().now
	defer p.unlockState(q)
	switch {
	case err == nil:
		l.aloneUntil = 0
		if grant.Tokens == 0 {
			l.refused = now
			if demand == (seam.Demand{}) {
				l.holdBack(now, grant.Wait)
			} else {
				l.holdBackLane(demand.Lane, now, grant.Wait)
			}
		}
	case errors.Is(err, protocol.UnknownOutcome): // the others may be using the whole rate
		l.holdBack(now, bucketRetry)
	default:
		if l.aloneUntil == 0 {
			l.empty(now)
		}
		l.aloneUntil = now + int64(bucketRetry)
	}
	return permit{tokens: grant.Tokens, demand: demand}
}

// reserveRoom returns how many more tokens the partition may keep. state.mu is held.
func (q *queueState) reserveRoom() int {
	if !q.part.Replicated() || q.sharesByDemand() { // a reserve would be used out of turn
		return 0
	}
	limit := q.limiter.perSecond() * reserveTime.Seconds() / float64(q.part.topic.Settings().Partitions)
	return max(0, int(limit)-q.limiter.reserve)
}

// takeReserve takes up to want tokens from the reserve. No lock is held.
func (q *queueState) takeReserve(want int) (taken, room int) {
	q.part.lockState()
	defer q.part.unlockState()
	taken = min(want, q.limiter.reserve)
	q.limiter.reserve -= taken
	return taken, q.reserveRoom()
}

// wantedTokens returns how many messages the consumer could lease now with shared tokens.
func (c *Consumer) wantedTokens(credit int, skip [protocol.Lanes]bool) (want int, demand seam.Demand) {
	q, p := c.queue, c.queue.part
	if _, err := p.openServed(); err != nil { // the lease reports it
		return 0, demand
	}
	defer p.unlockState(q)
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
	return int(min(uint64(credit), total, q.consumerShare())), demand
}

// returnTokens fills the reserve from what is left of a permit, and gives back the rest. No lock is held.
func (q *queueState) returnTokens(left *permit) {
	if left.tokens == 0 {
		return
	}
	q.part.lockState()
	kept := min(left.tokens, q.reserveRoom())
	q.limiter.reserve += kept
	q.part.unlockState()
	left.tokens -= kept
	if left.tokens > 0 {
		_, _ = q.askBucket(seam.TokenRequest{Unused: left.tokens, KeepTurn: left.keepTurn, Demand: left.demand}) // lost tokens only delay jobs
	}
}

func (q *queueState) askBucket(r seam.TokenRequest) (seam.TokenGrant, error) {
	r.QueuePlace = q.place()
	if r.Partition == 0 {
		return GrantTokens(q.part, r)
	}
	return (*q.part.rt.queuePeers.Load()).Tokens(r)
}

// GrantTokens answers a request to the bucket of a queue. p is partition 0.
func GrantTokens(p *Partition, r seam.TokenRequest) (seam.TokenGrant, error) {
	st, err := p.openServed()
	if err != nil {
		return seam.TokenGrant{}, err
	}
	defer p.unlockState()
	q := st.queues[r.Generation]
	if q == nil || q.limiter.perDay == 0 { // a change of the queue has reached only one of the two partitions
		return seam.TokenGrant{Wait: bucketRetry}, nil
	}
	if q.sharesByDemand() {
		defer q.reportMemory()
		return q.limiter.grantByDemand(r, q.isStrict(), st.now), nil
	}
	return q.limiter.grant(r, st.now), nil
}

// grant takes tokens from the bucket. It leaves one for each partition that was refused earlier, so that none starves.
func (l *limiter) grant(r seam.TokenRequest, now int64) (g seam.TokenGrant) {
	l.tokens += float64(r.Unused)
	l.fill(l.perSecond(), now)
	if r.Want == 0 && !r.KeepTurn {
		return g
	}
	l.line = slices.DeleteFunc(l.line, func(t rateTurn) bool { return t.until < now })
	ahead := slices.IndexFunc(l.line, func(t rateTurn) bool { return t.partition == r.Partition })
	if ahead >= 0 {
		l.line = slices.Delete(l.line, ahead, ahead+1)
	} else {
		ahead = len(l.line)
	}
	free := l.tokens - float64(ahead)
	switch {
	case r.KeepTurn:
		ahead = 0
	case free >= 1:
		g.Tokens = min(r.Want, int(free))
		l.tokens -= float64(g.Tokens)
		return g
	default:
		g.Wait = min(timeToAccrue(1-free, l.perSecond()), longestTokenWait)
	}
	l.line = slices.Insert(l.line, ahead, rateTurn{r.Partition, now + int64(g.Wait+turnGrace)})
	return g
}
