package kafka

import (
	"cmp"

	"github.com/millrace-mq/millrace/internal/message/lanes"
	"github.com/millrace-mq/millrace/protocol"
)

// Only the first record of a response may exceed its size or wait for memory. A partition whose record had no room
// therefore goes first in a later response, because the small records of a busy partition could precede it every time.

// passOver notes that a record had no room, unless the response has others of its partition.
func (a *acquisition) passOver(p *sharePartition) {
	served := a.results[p] != nil && len(a.results[p].batches) > 0
	if !served {
		p.passedOver = cmp.Or(p.passedOver, a.fetches)
	}
}

// askPassedOver begins an empty response with the partition that was passed over first, and reports whether it did.
func (a *acquisition) askPassedOver() bool {
	if a.taken > 0 {
		return false
	}
	var next *sharePartition
	for _, p := range a.partitions {
		waits := p.passedOver != 0 && p.wanted && !p.asking
		if waits && (next == nil || p.passedOver < next.passedOver) {
			next = p
		}
	}
	if next == nil {
		return false
	}
	flags := next.flags &^ protocol.CreditSuspect // the lane in which it was met
	if next.topic.strict {
		for lane, present := range a.presentLanes(next.topic) {
			if present {
				flags = lanes.Only(protocol.Lane(lane))
				break
			}
		}
	}
	a.ask(next, 1, flags)
	return true
}
