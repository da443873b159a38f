package kafka

import (
	"cmp"
	"context"
	"maps"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// A share group is Kafka's form of a queue, and is stored as a millrace queue in each of its topics. A lane is a
// priority. A strict queue always delivers the highest lane first, and a fair queue takes turns among keys.

const (
	maxAcquired  = 10_000          // records of a response
	maxShareWait = 5 * time.Second // for records; the rest of requestTimeout is for acknowledgements
	lateWait     = 2 * time.Second // for a partition whose last records came too late
	firstCredit  = 16              // records that are requested while their size is unknown
)

// acquisition leases the records of one ShareFetch. It works in rounds: it divides the room in the response among the
// partitions that have reported messages, asks them all at once, and waits for their answers. A busy queue takes one
// round, and nothing is leased ahead of a request.
type acquisition struct {
	*shareSession
	request *exchange
	first   *sharePartition // it was passed over, and begins the response; may be nil

	recordsLeft int  // records that the response still takes
	maxBytes    int  // that it takes in all
	bytesLeft   int  // bytes that it still takes; its first batch may be larger
	starved     bool // a delivery was dropped for lack of memory

	alone     bool // the response has a record that must be its only one
	retries   bool // it has records that were delivered before
	nearLimit bool // it has records near their delivery limit, so no further round starts
	yields    bool // it stays empty, because the member must first acknowledge what it holds

	awaited     map[*sharePartition]bool // the partitions of this round
	undelivered map[*sharePartition]int  // records that a partition was asked for and has not delivered
	results     map[*sharePartition]*acquired
	out         *buffer // the batches, in the order of their arrival; nil before the first
	taken       int
}

// acquire leases up to the given numbers of records and bytes for a ShareFetch. It returns when it has records and no
// more are ready, or after wait if it has none.
func (s *shareSession) acquire(ctx context.Context, records, bytes int, wait time.Duration) *acquisition {
	a := &acquisition{shareSession: s, request: s.conn.request, recordsLeft: min(records, maxAcquired), maxBytes: min(bytes, minWindow), bytesLeft: min(bytes, minWindow),
		awaited: map[*sharePartition]bool{}, undelivered: map[*sharePartition]int{}, results: map[*sharePartition]*acquired{}}
	if records <= 0 || bytes <= 0 {
		return a
	}
	// Each leased record takes memory until it is acknowledged, so ask for fewer if the budget is short.
	for a.recordsLeft > 0 && !s.reserve(a.recordsLeft) {
		a.recordsLeft /= 2
	}
	s.resolveTopics(ctx)
	a.first = s.beginTurn()
	defer a.remember()
	began, timer := time.Now(), time.NewTimer(maxShareWait)
	defer timer.Stop()
	// present ends when the gateway or its node stops and, once the request has begun to wait, when the client disconnects.
	present := s.conn.waits
	var stopWatching func()
	defer func() {
		if stopWatching != nil {
			stopWatching()
		}
	}()
	var firstTaken time.Time
	for time.Since(began) < maxShareWait && present.Err() == nil {
		// pause is how long to wait for the partitions' answers in this round.
		pause := s.conn.broker.waitForLeaders(leaderWait)
		// Once the response has records, the pause counts from the first of them. Otherwise each round with a distant
		// leader would give the other partitions time for another round.
		if a.taken > 0 {
			firstTaken = cmp.Or(firstTaken, time.Now())
			pause -= time.Since(firstTaken)
		}
		if max(pause, a.waitForLate()) <= 0 {
			break
		}
		// With answers outstanding, wait for those. Otherwise nothing is ready, and only an empty response waits on.
		if a.advance(ctx) {
			pause = max(pause, a.waitForLate())
		} else {
			// The response stays empty, because the member must first acknowledge what it holds.
			if a.yields {
				a.pauseBeforeYielding(wait - time.Since(began))
				break
			}
			pause = min(wait-time.Since(began), resubscribePause)
			if a.taken > 0 || pause <= 0 {
				break
			}
			// The request is about to wait, so watch for the client's disconnection. A record that is leased for a client
			// that has gone would lose a delivery.
			if stopWatching == nil {
				present, stopWatching = s.conn.watchClient()
			}
		}
		timer.Reset(pause)
		paused := time.Now()
		arrived, _ := s.inbox.Wait(present, timer.C, s.starter.finished) // the loop checks the context
		s.accept(arrived, a)
		// The whole pause has passed without an answer, so continue without the partitions that are still awaited.
		if len(arrived) == 0 && time.Since(paused) >= pause {
			clear(a.awaited)
		}
	}
	return a
}

// waitForLate returns how much longer to wait for the partitions whose previous records arrived after their response
// had been sent. Such a partition gets up to lateWait instead of the usual short wait. Otherwise a consumer whose other
// partitions always answer first would never get the records of a distant leader.
func (a *acquisition) waitForLate() (left time.Duration) {
	for p := range a.awaited {
		if p.late && p.asking {
			left = max(left, lateWait-time.Since(p.asked))
		}
	}
	return left
}

// advance starts the next round if the last one is complete, and reports whether there are answers to wait for. It
// first subscribes to the partitions that need it. A round then asks for a record that must be alone, or for one that
// was passed over, or else divides the remaining room among the topics.
func (a *acquisition) advance(ctx context.Context) bool {
	for _, p := range a.partitions {
		a.adopt(p)
		switch {
		case !p.wanted || p.topic.name == "":
		case p.due():
			a.startJoin(p)
			// The other partitions wait for this subscription only on its first attempt, and not after an error.
			if p.err == nil {
				a.awaited[p] = true
			}
		case p.sub != nil && !p.known && !p.asking:
			// Ask a new subscription for no records, only to learn how many are ready.
			a.ask(p, 0, 0)
		}
	}
	// The round is complete when no awaited partition is still being asked or subscribed to.
	maps.DeleteFunc(a.awaited, func(p *sharePartition, _ bool) bool { return !p.asking && p.joining == nil })
	if len(a.awaited) > 0 {
		return true
	}
	// A delivery was dropped for lack of memory. A response with records is sent now, and an empty one borrows memory.
	if a.starved && (a.taken > 0 || a.memory.borrow(ctx, a.request) != nil) {
		return false
	}
	a.starved = false
	full := a.recordsLeft <= 0 || a.bytesLeft <= 0 || a.nearLimit
	// The two calls start a round of their own if they have something to ask for. Otherwise divide the room among the
	// topics.
	if !full && !a.askForSuspect() && !a.askPassedOver() {
		records, bytes := a.recordsLeft, a.bytesLeft
		for i := range a.topics { // each request begins with another topic
			t := a.topics[(a.topicTurn+uint64(i))%uint64(len(a.topics))]
			n := a.askTopic(t, min(records, a.fitting(t, bytes)))
			records -= n
			bytes -= n * t.recordSize
		}
	}
	return len(a.awaited) > 0
}

// fitting estimates how many records of a topic fit in a number of bytes, because the broker counts credit only in
// messages. An empty response always asks for one, since its first record may exceed the limit.
func (a *acquisition) fitting(t *shareTopic, bytes int) int {
	switch {
	case t.recordSize == 0:
		// No record of the topic has arrived yet, so their size is unknown.
		return firstCredit
	case a.taken == 0 && len(a.awaited) == 0:
		return max(bytes/t.recordSize, 1)
	}
	return bytes / t.recordSize
}

// capacity estimates how many records of a topic fit in a whole response. A fair queue gives its partitions turns of at
// most this size, since a longer turn would leave the other partitions waiting for several responses.
func (a *acquisition) capacity(t *shareTopic) int {
	records := a.taken + a.recordsLeft
	if t.recordSize == 0 {
		return min(records, firstCredit)
	}
	return min(records, max(a.maxBytes/t.recordSize, 1))
}

// offers reports whether a partition can add messages of a priority lane to this response. One with an unanswered
// request counts only while the response is waiting for it. One that has delivered less than it was asked for is saving
// the rest for other consumers, and is skipped once the response has records, unless the queue has strict priorities.
func (a *acquisition) offers(p *sharePartition, lane protocol.Lane) bool {
	if p.asking {
		return a.awaited[p] && p.ready[lane] > 0
	}
	return p.wanted && p.ready[lane] > 0 && (a.taken == 0 || a.undelivered[p] <= 0 || p.topic.strict)
}

// presentLanes returns the lanes in which a partition of the topic offers messages.
func (a *acquisition) presentLanes(t *shareTopic) (present [protocol.Lanes]bool) {
	for _, p := range t.partitions {
		for l := range protocol.Lanes {
			present[l] = present[l] || a.offers(p, l)
		}
	}
	return present
}

// askTopic requests at most limit records from the partitions of a queue, and returns how many it has requested. It
// picks each priority lane and partition as the queue's settings demand, since no partition knows what the others have
// ready.
func (a *acquisition) askTopic(t *shareTopic, limit int) (asked int) {
	for asked < limit {
		lane, alone := t.lanes.Pick(a.presentLanes(t), t.strict)
		// No lane has messages.
		if lane == protocol.Lanes {
			break
		}
		p, n := a.pick(t, lane, limit-asked)
		if p == nil {
			break
		}
		// A single partition chooses the lanes itself, and is asked for everything at once.
		if len(t.partitions) == 1 {
			a.ask(p, n, 0)
			return n
		}
		n = min(n, int(min(p.ready[lane], maxAcquired)))
		// Other lanes have messages too, so this one gets only its share of the response.
		if !alone && !t.strict {
			n = min(n, jobwire.LaneShare(lane, a.taken+a.recordsLeft))
		}
		// Both schedulers are told what was asked for, so that the next pick favors the others.
		if t.fair {
			t.rounds.Charge(lane, p.index, n)
		}
		t.lanes.Charge(lane, n)
		a.ask(p, n, jobwire.OnlyLane(lane))
		asked += n
	}
	return asked
}

// pick chooses the partition of a topic to ask next for messages of a lane, and how many of n records it may deliver.
// It returns nil if none can be asked. A fair queue's scheduler chooses by its own accounting, and for other queues the
// partitions simply take turns.
func (a *acquisition) pick(t *shareTopic, lane protocol.Lane, n int) (*sharePartition, int) {
	if t.fair {
		i, most := t.rounds.Pick(lane, len(t.partitions), a.capacity(t), func(i int) (ready, busy bool) {
			return a.offers(t.partitions[i], lane), t.partitions[i].asking
		})
		if most == 0 {
			return nil, 0
		}
		return t.partitions[i], min(n, most)
	}
	for i := range t.partitions {
		if p := t.partitions[(t.next[lane]+i)%len(t.partitions)]; !p.asking && a.offers(p, lane) {
			t.next[lane] = p.index + 1
			return p, n
		}
	}
	return nil, 0
}

// ask requests up to n records from a partition's queue, and makes the response wait for the answer. With n = 0 the
// answer only reports what is ready. flags are credit flags, such as a restriction to one priority lane. CreditWatch is
// always added, so that the broker reports when new messages are ready.
func (a *acquisition) ask(p *sharePartition, n int, flags uint32) {
	p.asking, p.turn, p.flags = true, false, flags
	p.asked = time.Now()
	a.awaited[p], a.undelivered[p] = true, n
	p.sub.Request(n, flags|protocol.CreditWatch)
}
