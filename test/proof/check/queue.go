package check

import "github.com/millrace-mq/millrace/protocol"

// Delivery is one lease that a worker received.
type Delivery struct {
	Partition uint32
	Offset    uint64
	Value     string
	Attempt   int
	Verb      protocol.SettleVerb // how the worker settled it
	Answered  bool                // the settlement succeeded
}

// Queue is the history of a subscription that has been drained. Attempts must not have been limited.
type Queue struct {
	// LeaseCommitted is the subscription's setting. Without it a deposed leader may deliver an acked message, but
	// cannot accept a settlement for it.
	LeaseCommitted bool
	Deliveries     []Delivery
	Counts         protocol.QueueCounts
	Letters        Contents // of the dead-letter topic
}

// Check finds messages that were skipped, settled twice, or delivered after their ack.
func (q *Queue) Check(final Contents) (found Violations) {
	byValue := map[string][]Delivery{}
	for _, d := range q.Deliveries {
		byValue[d.Value] = append(byValue[d.Value], d)
		if values := final[d.Partition]; d.Offset >= uint64(len(values)) || values[d.Offset] != d.Value {
			found.add("a queue delivers what is stored", d.Partition, d.Offset, "a worker got %q", d.Value)
		}
	}
	letters := q.Letters.counts()
	var want protocol.QueueCounts
	for partition, values := range final {
		for offset, value := range values {
			want.Accepted++
			if letters[value] > 0 {
				want.Dead++
			} else {
				want.Acked++
			}
			q.checkMessage(&found, uint32(partition), uint64(offset), byValue[value], letters[value])
			delete(letters, value)
		}
	}
	for value := range letters {
		found.add("a dead message has one letter", 0, 0, "the letter %q has no message", value)
	}
	if q.Counts != want {
		found.add("the account balances", 0, 0, "the broker reports %+v, not %+v", q.Counts, want)
	}
	return found
}

// Transactions checks a queue whose workers ack each message in a transaction that copies it to every partition of
// results.
func (q *Queue) Transactions(final, results Contents) (found Violations) {
	letters := q.Letters.counts()
	for partition := range results {
		surplus := results[partition : partition+1].counts()
		for value := range final.counts() {
			if letters[value] == 0 {
				surplus[value]--
			}
		}
		for value, n := range surplus {
			if n != 0 {
				found.add("a transaction stores its messages once", uint32(partition), 0, "%+d of %q", n, value)
			}
		}
	}
	return found
}

// checkMessage checks the deliveries of one message. Workers must have tried to settle it, and at most one of them may
// have succeeded. It must have exactly one dead letter if a worker rejected it, and otherwise none.
func (q *Queue) checkMessage(found *Violations, partition uint32, offset uint64, deliveries []Delivery, letters int) {
	var settled *Delivery
	tried := map[protocol.SettleVerb]bool{}
	for _, d := range deliveries {
		tried[d.Verb] = true
		if !d.Answered || d.Verb == protocol.SettleNack {
			continue
		}
		if settled != nil {
			found.add("a message is settled once", partition, offset, "attempts %d and %d both ended it", settled.Attempt, d.Attempt)
		}
		settled = &d
	}
	for _, d := range deliveries {
		if q.LeaseCommitted && settled != nil && d.Attempt > settled.Attempt {
			found.add("an acked message is not delivered again", partition, offset, "attempt %d after attempt %d ended it", d.Attempt, settled.Attempt)
		}
	}
	switch dead := tried[protocol.SettleDead]; {
	case !dead && !tried[protocol.SettleAck]:
		found.add("a queue skips nothing", partition, offset, "no worker ended it in %d deliveries", len(deliveries))
	case dead && letters != 1, !dead && letters != 0:
		found.add("a dead message has one letter", partition, offset, "%d letters; dead-lettered by a worker: %t", letters, dead)
	}
}
