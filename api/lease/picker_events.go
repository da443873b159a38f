package lease

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// This file has what a picker knows of each partition, and the requests and events that change it.

// partition is a picker's view of one partition. The view is always a little out of date, because other workers lease
// from the partition too, so it only decides where to ask.
type partition struct {
	number    int
	leader    leaderID
	reachable bool // it has a leader that this node can reach
	slow      bool // see leaderTimes
	phase     phase

	// What it has ready.
	lanes     laneSet // from its status, from the cache, or a hint from an earlier receive
	cached    bool    // lanes follows the cache, and the receive has sent it no request
	untried   bool    // it is asked without a status, because it is the only partition
	statusDue bool    // the receive waits for its subscription or its first status
	hasStatus bool    // it has sent this receive a status, from which the next two come
	ready     int     // messages in all lanes
	backlogs  laneSet // the lanes with enough messages for a sharedTurn

	// The last request for messages.
	asking bool      // it is unanswered
	credit int       // its size
	asked  time.Time // when it was sent, so no lease from it began earlier
	answer uint8     // the flags of the status that answered it
}

// phase is the progress of a receive's subscription to a partition.
type phase uint8

const (
	unsubscribed phase = iota
	requested
	subscribed
	broken // the partition has failed, and is left out
)

// laneSet has a bit for each lane.
type laneSet uint8

func (s laneSet) has(l protocol.Lane) bool { return s>>l&1 != 0 }

// lanesWith returns the lanes in which at least n messages are ready.
func lanesWith(status *protocol.PoolStatus, n uint32) (set laneSet) {
	for l, ready := range status.Ready {
		if ready >= n {
			set |= 1 << l
		}
	}
	return set
}

// settingsOf returns the settings of the queue that each status repeats.
func settingsOf(status *protocol.PoolStatus) (strict, fair bool) {
	return status.Flags&protocol.PoolStrict != 0, status.Flags&protocol.PoolFair != 0
}

func (part *partition) mayHave(l protocol.Lane) bool { return part.lanes.has(l) || part.untried }

func isSlow(part *partition) bool         { return part.slow }
func isSubscribed(part *partition) bool   { return part.phase == subscribed }
func metLastAttempt(part *partition) bool { return part.answer&protocol.PoolLastAttempt != 0 }

// responsive reports whether the receive waits for a partition although others have messages. Strict lanes need the
// status of every leader, however slow.
func (p *picker) responsive(part *partition) bool { return part.reachable && (!part.slow || p.strict) }

func (p *picker) any(match func(*partition) bool) bool {
	for i := range p.partitions {
		if match(&p.partitions[i]) {
			return true
		}
	}
	return false
}

// subscribe adds a subscription to the step. The partition's hint is dropped, because a status will follow.
func (p *picker) subscribe(part *partition) {
	part.phase, part.statusDue, part.lanes = requested, true, 0
	p.step.subscribe = append(p.step.subscribe, part)
}

// subscribeAll subscribes to the partitions that match, unless it has done so before.
func (p *picker) subscribeAll(match func(*partition) bool) {
	for i := range p.partitions {
		if part := &p.partitions[i]; part.phase == unsubscribed && match(part) {
			p.subscribe(part)
		}
	}
}

// askStatus adds a request for a status to the step. With CreditWatch the partition also reports later messages.
func (p *picker) askStatus(part *partition) {
	part.statusDue, part.lanes = true, 0
	p.step.requests = append(p.step.requests, creditRequest{part.number, 0, protocol.CreditWatch})
}

// ask adds a request for n messages to the step.
func (p *picker) ask(part *partition, n int, flags uint32, now time.Time) {
	part.asking, part.cached, part.answer = true, false, 0
	part.credit, part.asked = n, now
	p.step.requests = append(p.step.requests, creditRequest{part.number, n, flags | protocol.CreditWatch})
}

// readCache updates the partitions that follow the cache. If it has lost one, or is not trusted, the partition has to
// report to this receive itself from now on.
func (p *picker) readCache(trusted bool) {
	for i := range p.partitions {
		part := &p.partitions[i]
		if !part.cached {
			continue
		}
		ready, ok := p.cache(i)
		part.cached = trusted && ok && !part.slow
		if part.cached && !part.statusDue {
			part.lanes = ready
		} else if !part.cached && isSubscribed(part) { // any other is asked when its subscription starts
			p.askStatus(part)
		}
	}
}

// subscribed is the event that a subscription has started.
func (p *picker) subscribed(part *partition) {
	if part.phase == broken { // its end has overtaken this event
		return
	}
	part.phase, part.statusDue = subscribed, false
	if len(p.partitions) == 1 {
		part.untried, part.cached = true, false
	} else if !part.cached {
		p.askStatus(part)
	}
}

// reported is the event that a partition has sent a status, as an answer or because it has new messages.
func (p *picker) reported(part *partition, status *protocol.PoolStatus) {
	part.lanes, part.backlogs = lanesWith(status, 1), lanesWith(status, sharedMessages)
	part.hasStatus, part.untried, part.ready = true, false, 0
	for _, n := range status.Ready {
		part.ready += int(min(n, uint32(p.in.Max)))
	}
	p.strict, p.fair = settingsOf(status)
	if p.fair {
		p.shared.rotationOf(p.takesSlowTurns(part)).rounds.Report(part.number, status)
	}
	if status.Flags&protocol.PoolAnswer != 0 {
		part.answer, part.statusDue, part.asking = status.Flags, false, false
	}
}

// accepts reports whether the response takes a message from a partition. If it does, the driver calls accepted.
func (p *picker) accepts(part *partition) bool {
	return p.missing() > 0 && (p.state != askingAlone || part == p.turn.partition)
}

// accepted is the event that a message was added to the response.
func (p *picker) accepted() {
	p.taken++
	p.closed = p.state == askingAlone
}

// close is the event that the response takes no more messages.
func (p *picker) close() { p.closed = true }

// fail is the event that a subscription has failed. leaderLost says whether the first such error of the receive is transient.
func (p *picker) fail(part *partition, leaderLost bool) {
	part.phase, part.lanes = broken, 0
	part.asking, part.statusDue, part.cached, part.untried = false, false, false, false
	p.failed, p.leaderLost = true, leaderLost
}
