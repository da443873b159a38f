package kafka

import (
	"cmp"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Only the first record of a response may exceed its size or wait for memory. A partition whose record had no room
// therefore goes first in a later response, because the small records of a busy partition could precede it every time.

// passOver notes that a partition's next record did not fit in the response or in memory, so that the partition goes
// first in a later response (see beginTurn). A partition that has other records in this response is not being starved,
// and is not marked.
func (a *acquisition) passOver(p *sharePartition) {
	served := a.results[p] != nil && len(a.results[p].batches) > 0
	if !served {
		p.passedOver = cmp.Or(p.passedOver, a.requests)
	}
}

// beginTurn decides who goes first in a new response. It returns the partition that has waited longest after its record
// did not fit, or nil if the next topic in rotation goes first. It never returns a partition twice in a row, so that
// large records do not starve the other partitions either.
func (s *shareSession) beginTurn() (first *sharePartition) {
	for _, p := range s.partitions {
		due := p.passedOver != 0 && p.wanted && !p.asking && !s.outOfTurn
		if due && (first == nil || p.passedOver < first.passedOver) {
			first = p
		}
	}
	s.outOfTurn = first != nil
	if !s.outOfTurn {
		s.topicTurn++
	}
	return first
}

// askPassedOver asks for a single record of a.first, the partition whose record did not fit in an earlier response, and
// reports whether it did. Only the first record of a response may exceed its size, so this happens only while the
// response is empty. In a queue with strict priorities, the record must not overtake those of a higher priority.
func (a *acquisition) askPassedOver() bool {
	p := a.first
	if p == nil || p.passedOver == 0 || p.asking || a.taken > 0 {
		return false
	}
	flags := p.flags &^ protocol.CreditSuspect // the lane in which it was met
	if p.topic.strict {
		flags = a.skipOutrankedLanes(p.topic)
	}
	a.ask(p, 1, flags)
	return true
}

// skipOutrankedLanes returns credit flags that skip the lanes below the highest that offers messages. Higher ones are
// not skipped, because a record that was just given back may not be reported yet.
func (a *acquisition) skipOutrankedLanes(t *shareTopic) uint32 {
	skipped := jobwire.OnlyLane(protocol.LaneCritical)
	for lane, present := range a.presentLanes(t) {
		skipped &= jobwire.OnlyLane(protocol.Lane(lane))
		if present {
			break
		}
	}
	return skipped
}
