package queue

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// orderOnly are the rules of a queue that leases one message of a key at a time, and has no other rule for keys.
var orderOnly = keyRules{limit: 1}

// needsOffsetOrder reports whether the queue must ignore lanes to keep the order of each key. That is so until it has
// settled the messages whose priorities were refused, because it cannot tell which later ones have the same priority.
func (q *Queue) needsOffsetOrder() bool {
	return q.shared != nil && q.floor < q.shared.lostEnd && q.c.keyRules().limit == 1
}

// effectiveKeyRules returns the rules for keys that apply now. They are the configured ones, except while the queue
// must lease in offset order (see needsOffsetOrder). Config.Fair and Config.Latest work lane by lane, so only the order
// of each key is kept during that time, and its rate, which does not depend on these rules.
func (q *Queue) effectiveKeyRules() keyRules {
	if q.needsOffsetOrder() {
		return orderOnly
	}
	return q.c.keyRules()
}

// updateKeyRules rebuilds the tables of keys if the rules in effect have changed, which happens when the queue enters
// or leaves offset order (see needsOffsetOrder). The new tables keep the memory limit of the old ones. q.tracker must
// not be nil.
func (q *Queue) updateKeyRules() {
	if rules := q.effectiveKeyRules(); rules != q.tracker.keyRules {
		memory := q.tracker.memory
		q.resetKeys(rules)
		q.SetKeyMemory(memory)
	}
}

// grantByOffsets leases the oldest messages whose keys are free, whatever their lanes and Filter.Skip. An ordered queue
// falls back to this when it has lost the priorities of some messages; see needsOffsetOrder. It takes one message at a
// time, from the lane whose next message has the lowest offset.
func (q *Queue) grantByOffsets(g *leaseCall) {
	clear(g.blocked[:])
	// Stop as soon as any lane is blocked, because no message may pass the one that blocks it.
	for g.canLease(q) && !slices.Contains(g.blocked[:], true) {
		next, oldest := protocol.Lanes, q.end
		for lane := range protocol.Lanes {
			if q.lanes[lane].available() == 0 {
				continue
			}
			if first := q.firstUnread(lane).base; first < oldest {
				next, oldest = lane, first
			}
		}
		if next == protocol.Lanes {
			return
		}
		q.grantFrom(g, next, 1)
	}
}
