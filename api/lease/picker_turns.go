package lease

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// The limits of a sharedTurn. They bound how much longer a message in another partition waits.
const (
	sharedMessages = 64
	sharedTime     = 50 * time.Millisecond
)

// scheduler is what the pickers of one queue remember between receives.
//
// A receive often takes a single message. If each one chose on its own, all would start at the highest lane and the
// first partition, and the others would starve. With a scheduler, they serve lanes and partitions as one consumer does.
type scheduler struct {
	quick, slow rotation
	joinable    [protocol.Lanes]sharedTurn

	hints      []laneSet // by partition: the lanes that had messages when a receive last knew
	backlogs   []laneSet // by partition: the last partition.backlogs
	nextSurvey int       // the partition with which the next survey begins

	nextSuspect time.Time // no suspect is requested before this
	leaders     leaderTimes
}

// rotation is the order of turns among either the slow partitions or the others. The two groups are served at different
// rates. In a common order, one could starve partitions of the other by restarting its round or using up a lane's share.
type rotation struct {
	lanes  jobwire.LaneScheduler
	next   [protocol.Lanes]int // the partition that is tried first
	rounds jobwire.Rounds      // replaces next in a fair queue
}

func (s *scheduler) rotationOf(slow bool) *rotation {
	if slow {
		return &s.slow
	}
	return &s.quick
}

// newScheduler returns a scheduler whose turns begin at a partition, modulo their number.
func newScheduler(first int) scheduler {
	s := scheduler{leaders: leaderTimes{took: map[leaderID]jobwire.AnswerTimes{}}}
	for l := range s.quick.next {
		s.quick.next[l] = first
	}
	return s
}

// turn is the choice of a lane and a partition for one request.
type turn struct {
	partition   *partition // nil = nothing is ready
	lane        protocol.Lane
	n           int    // messages
	flags       uint32 // limit its requests to the lane
	slow        bool   // it was chosen among the slow partitions
	inRound     bool   // it was charged to rotation.rounds
	joined      bool   // another receive has begun it; see sharedTurn
	takenBefore int    // picker.taken at its first request
}

// sharedTurn is a turn that concurrent receives may join, as if they were one request for many messages.
//
// With a different partition for each receive, every lease and ack needs its own write, flush and Raft entry, and a job
// on three nodes costs about twice the CPU time. Only a partition with a backlog shares its turn, because in another
// most of the receives that joined would find nothing.
type sharedTurn struct {
	partition int
	left      int // messages
	until     time.Time
}

// pickTurn chooses a lane and the next partition that has it, among either the slow partitions or the others.
func (p *picker) pickTurn(slow bool, now time.Time) turn {
	s, total := p.shared, len(p.partitions)
	t, order := p.pickLane(slow), s.rotationOf(slow)
	offers := func(i int) bool { return p.partitions[i].lanes.has(t.lane) && p.eligible(&p.partitions[i], slow) }
	if p.fair {
		i, most := order.rounds.Pick(t.lane, total, p.in.Max, func(i int) (ready, busy bool) { return offers(i), false })
		if most > 0 {
			t.partition, t.n, t.inRound = &p.partitions[i], min(t.n, most), true
			order.rounds.Charge(t.lane, i, t.n) // at once, so that concurrent receives do not take the same turn
			return t
		}
	}

	current := &s.joinable[t.lane]
	mayJoin := !slow && p.receives > 1 && t.n <= current.left && now.Before(current.until)
	if i := current.partition; mayJoin && i < min(total, len(s.backlogs)) && offers(i) && s.backlogs[i].has(t.lane) {
		t.partition, t.joined = &p.partitions[i], true
		current.left -= t.n
		return t
	}

	next := &order.next[t.lane]
	for i := range total {
		if part := &p.partitions[(*next+i)%total]; p.eligible(part, slow) && part.mayHave(t.lane) {
			t.partition, *next = part, part.number+1
			if !slow {
				*current = sharedTurn{partition: part.number, left: sharedMessages - t.n, until: now.Add(sharedTime)}
			}
			break
		}
	}
	return t
}

// pickLane returns a turn without a partition: the lane that is served next, and how many messages it may deliver at once.
func (p *picker) pickLane(slow bool) turn {
	var offered laneSet
	for i := range p.partitions {
		if part := &p.partitions[i]; p.eligible(part, slow) {
			offered |= part.lanes
		}
	}
	var present [protocol.Lanes]bool
	for l := range protocol.Lanes {
		present[l] = offered.has(l)
	}
	lane, alone := p.shared.rotationOf(slow).lanes.Pick(present, p.strict)
	if lane == protocol.Lanes { // an untried partition may still have messages
		lane = protocol.LaneNormal
	}
	t := turn{lane: lane, n: p.missing(), slow: slow}
	if len(p.partitions) == 1 { // it chooses the lane itself
		return t
	}
	t.flags = jobwire.OnlyLane(lane)
	if !alone && !p.strict {
		t.n = min(t.n, jobwire.LaneShare(lane, p.in.Max))
	}
	return t
}

// takesSlowTurns reports whether a partition is served apart from the others. With strict lanes, none is.
func (p *picker) takesSlowTurns(part *partition) bool { return part.slow && !p.strict }

// eligible reports whether a partition belongs to the group among which pickTurn chooses.
func (p *picker) eligible(part *partition, slow bool) bool {
	if p.takesSlowTurns(part) {
		return slow && part.phase != unsubscribed
	}
	return !slow
}

// chargeTurn counts the messages of the turn against the weight of its lane.
func (p *picker) chargeTurn() {
	p.shared.rotationOf(p.turn.slow).lanes.Charge(p.turn.lane, p.taken-p.turn.takenBefore)
}

// returnTurn lets the next receive begin with the turn's partition, whose last attempt did not fit this response.
func (p *picker) returnTurn() {
	s, t := p.shared, p.turn
	if t.joined { // the partition has had a turn, and must not get one after another
		return
	}
	order := s.rotationOf(t.slow)
	order.next[t.lane], s.joinable[t.lane] = t.partition.number, sharedTurn{}
	if t.inRound {
		order.rounds.Charge(t.lane, t.partition.number, -1)
	}
}
