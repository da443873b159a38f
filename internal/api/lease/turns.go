package lease

import (
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/message/lanes"
	"github.com/millrace-mq/millrace/protocol"
)

// surveyWidth is how many partitions of a queue with weighted lanes report to each receive. For the others it relies
// on what they reported to earlier receives, so that its cost does not grow with their number.
const surveyWidth = 8

// laneSet has a bit for each lane that has ready messages.
type laneSet uint8

func (s laneSet) has(l protocol.Lane) bool { return s>>l&1 != 0 }

// turns is what the receives of one queue share, so that together they serve lanes and partitions as one consumer does.
type turns struct {
	mu        sync.Mutex
	lanes     lanes.Scheduler
	rounds    lanes.Rounds        // replaces next in a fair queue
	next      [protocol.Lanes]int // the partition that is tried first
	survey    int                 // the partition that reports next
	hints     []laneSet           // by partition
	suspectAt time.Time           // before which no suspect is requested
}

func (t *turns) init(serial uint32) {
	for l := range t.next {
		t.next[l] = int(serial % protocol.MaxPartitions)
	}
}

// begin gives parts their hints, and returns which of them have to report: n, from first on.
func (t *turns) begin(parts []part) (first, n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.hints) != len(parts) {
		return 0, len(parts)
	}
	for i := range parts {
		if parts[i].led {
			parts[i].lanes = t.hints[i]
		}
	}
	first, n = t.survey, min(surveyWidth, len(parts))
	t.survey = (first + n) % len(parts)
	return first, n
}

// end keeps what the partitions have reported.
func (t *turns) end(parts []part) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.hints) != len(parts) {
		t.hints = make([]laneSet, len(parts))
	}
	for i := range parts {
		if parts[i].opened {
			t.hints[i] = parts[i].lanes
		}
	}
}

// turn is a request that a receive should make.
type turn struct {
	part    *part // nil = nothing is ready
	lane    protocol.Lane
	n       int  // messages
	inRound bool // it was charged to rounds
}

// report records the keys of a fair queue's partition.
func (t *turns) report(p *part, status *protocol.PoolStatus) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.rounds.Report(int(p.number), status)
}

// pick chooses the lane whose turn it is and the next partition that has it.
func (t *turns) pick(c *collector) turn {
	parts, n := c.parts, c.missing()
	var present [protocol.Lanes]bool
	for i := range parts {
		for l := range protocol.Lanes {
			present[l] = present[l] || parts[i].lanes.has(l)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	lane, alone := t.lanes.Pick(present, c.strict)
	if lane == protocol.Lanes {
		lane = protocol.LaneNormal
	}
	if len(parts) > 1 && !alone && !c.strict {
		n = min(n, lanes.Share(lane, c.Max))
	}
	if c.fair {
		i, most := t.rounds.Pick(lane, len(parts), c.Max, func(i int) (ready, busy bool) { return parts[i].lanes.has(lane), false })
		if most > 0 {
			n = min(n, most)
			t.rounds.Charge(lane, i, n) // at once, so that concurrent receives do not take the same turn
			return turn{part: &parts[i], lane: lane, n: n, inRound: true}
		}
	}
	for i := range parts {
		if p := &parts[(t.next[lane]+i)%len(parts)]; p.lanes.has(lane) || p.unknown {
			t.next[lane] = int(p.number) + 1
			return turn{part: p, lane: lane, n: n}
		}
	}
	return turn{}
}

// charge counts n messages of a lane.
func (t *turns) charge(lane protocol.Lane, n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lanes.Charge(lane, n)
}

// putBack makes the partition of a turn the next of its lane again.
func (t *turns) putBack(last turn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.next[last.lane] = int(last.part.number)
	if last.inRound {
		t.rounds.Charge(last.lane, int(last.part.number), -1)
	}
}

// claimSuspect returns 0 if a suspect may be requested now, and otherwise how long it is until the next one may.
func (t *turns) claimSuspect(now time.Time) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if wait := t.suspectAt.Sub(now); wait > 0 {
		return wait
	}
	t.suspectAt = now.Add(lanes.SuspectGap)
	return 0
}
