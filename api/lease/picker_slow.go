package lease

import (
	"math"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

const (
	// The margins by which the answer of a leader may exceed the baseline; see leaderTimes.classify.
	distantMargin = 10 * time.Millisecond  // beyond it, the leader's partitions are subscribed to all at once
	silentMargin  = 250 * time.Millisecond // beyond it once, the leader is slow

	// probePatience is how long a probe waits for an answer.
	probePatience = 2 * time.Second
	// emptyProbePause multiplies the pause after a probe that found no message.
	emptyProbePause = 4
)

// leaderID is the node that leads a partition. It is 0 on a standalone broker, and while the leader is missing.
type leaderID = uint64

// leaderTimes is how quickly the leaders of a queue have answered its receives.
//
// One overloaded or distant node would delay every receive that waits for it. So most receives skip the partitions of
// a slow leader. Its messages would then wait for as long as other partitions have any, so some receives begin with a
// probe, which leases from the slow partitions first. Probes take at most half of the concurrent receives. Of a single
// worker, they take at most half of the time and every second receive.
type leaderTimes struct {
	took       map[leaderID]jobwire.AnswerTimes // of subscriptions
	probes     int                              // in progress
	found      bool                             // the last probe got messages
	probedLast bool                             // the latest receive began with a probe
	nextProbe  time.Time
}

func (t *leaderTimes) record(leader leaderID, took time.Duration) {
	t.took[leader] = t.took[leader].Then(took)
}

// classify marks the slow partitions. It returns the jobwire.Baseline of their leaders.
func (t *leaderTimes) classify(partitions []partition) (baseline time.Duration) {
	quickest := time.Duration(math.MaxInt64)
	for i := range partitions {
		if partitions[i].reachable {
			quickest = min(quickest, t.took[partitions[i].leader].Last)
		}
	}
	for i := range partitions {
		took := t.took[partitions[i].leader]
		partitions[i].slow = partitions[i].reachable && took.SlowBeside(quickest)
	}
	return jobwire.Baseline(quickest)
}

// awaitsStatuses reports whether a partition that matches still owes its first status. When none of them has answered
// for the time of patience, their leaders count as slow, and the wait is over.
func (p *picker) awaitsStatuses(now time.Time, match func(*partition) bool, patience time.Duration) bool {
	late := func(part *partition) bool { return part.statusDue && match(part) }
	owed := 0
	for i := range p.partitions {
		switch part := &p.partitions[i]; {
		case !late(part):
		case part.phase == requested:
			owed += 2 // the start of the subscription, and the status
		default:
			owed++
		}
	}
	switch {
	case owed == 0:
		return false
	case !p.severalLeaders || p.strict: // it cannot do without these leaders
		p.step.until = time.Time{}
	case owed != p.owed:
		p.step.until = now.Add(patience)
	case !p.step.until.IsZero() && !now.Before(p.step.until):
		p.markSlow(late, patience)
		return false
	}
	p.owed = owed
	return true
}

// markSlow records that the leaders of the partitions that match have not answered for some time.
func (p *picker) markSlow(match func(*partition) bool, waited time.Duration) {
	silent := map[leaderID]bool{}
	for i := range p.partitions {
		if part := &p.partitions[i]; match(part) {
			silent[part.leader] = true
			p.shared.leaders.took[part.leader] = jobwire.AnswerTimes{Last: waited, Previous: waited} // so that later receives find it slow too
		}
	}
	for i := range p.partitions {
		part := &p.partitions[i]
		part.slow = part.slow || silent[part.leader]
	}
}

// probeIfDue begins a probe if it is time for one, or if the last one found messages and there are receives to spare.
func (p *picker) probeIfDue(now time.Time) {
	t := &p.shared.leaders
	// The pause alone does not ensure that the other partitions are served, because a worker's job can outlast it.
	due := t.probes == 0 && !t.probedLast && !now.Before(t.nextProbe)
	spare := t.found && 2*(t.probes+1) <= p.receives
	t.probedLast = (due || spare) && !p.strict && p.any(isSlow) && p.any(p.responsive)
	if t.probedLast {
		t.probes++
		p.state, p.probeBegan, p.step.deactivate = probing, now, true
		p.subscribeAll(isSlow)
	}
}

// endProbe sets the time of the next probe, if one is in progress.
func (p *picker) endProbe(now time.Time) {
	if p.probeBegan.IsZero() {
		return
	}
	t, pause := &p.shared.leaders, now.Sub(p.probeBegan)
	t.found = p.taken > 0
	if !t.found {
		pause *= emptyProbePause
	}
	t.probes--
	t.nextProbe, p.probeBegan = now.Add(pause), time.Time{}
}

// beginSlowTurn begins the turn of a slow partition, and reports whether one has messages.
func (p *picker) beginSlowTurn(now time.Time) bool {
	p.turn = p.pickTurn(true, now)
	if p.turn.partition == nil {
		return false
	}
	p.step.deactivate = true
	p.beginTurn(now)
	return true
}

// askOtherSlow follows the turn of a slow partition. It asks the others all at once, because each round trip to a slow
// leader delays the response.
func (p *picker) askOtherSlow(now time.Time) {
	p.state = askingSlow
	room, total := p.missing(), len(p.partitions)
	for i := 1; i < total; i++ {
		part := &p.partitions[(p.turn.partition.number+i)%total]
		if n := min(room, part.ready); n > 0 && part.slow && part.phase != broken {
			p.ask(part, n, protocol.CreditPrefetch, now)
			room -= n
		}
	}
}
