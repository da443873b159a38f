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

// pick returns the lane whose turn it is and the next partition that has it, or nil if nothing is ready. alone reports
// that no other lane has messages.
func (t *turns) pick(parts []part, strict bool) (_ *part, lane protocol.Lane, alone bool) {
	var present [protocol.Lanes]bool
	for i := range parts {
		for l := range protocol.Lanes {
			present[l] = present[l] || parts[i].lanes.has(l)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if lane, alone = t.lanes.Pick(present, strict); lane == protocol.Lanes {
		lane = protocol.LaneNormal
	}
	for i := range parts {
		if p := &parts[(t.next[lane]+i)%len(parts)]; p.lanes.has(lane) || p.unknown {
			t.next[lane] = int(p.number) + 1
			return p, lane, alone
		}
	}
	return nil, lane, alone
}

// charge counts n messages of a lane.
func (t *turns) charge(lane protocol.Lane, n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lanes.Charge(lane, n)
}

// putBack makes p the next partition of a lane again.
func (t *turns) putBack(p *part, lane protocol.Lane) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.next[lane] = int(p.number)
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
