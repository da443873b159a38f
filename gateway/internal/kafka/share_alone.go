package kafka

import (
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// A member that closes or dies fails all records that it holds, so a record's last delivery gets a response of its own.
// The broker decides which records those are, and reports each as a suspect (protocol.QueueBatches).

// The bounds of the pause before a response that yields, before jitter.
const (
	minYieldPause = time.Millisecond
	maxYieldPause = 100 * time.Millisecond
)

// lastResponse is the last response that had records. Some clients, such as franz-go, fetch the next one while the
// application works on it, and a last delivery must not wait in such a client.
type lastResponse struct {
	request uint64
	sent    time.Time
	pending int           // records that the client has neither acknowledged nor renewed
	alone   bool          // its record had to be alone
	pause   time.Duration // before the last response that has yielded since
}

// acknowledge subtracts from pending the records of this response that a request acknowledges or renews. locks still
// has those records.
func (r *lastResponse) acknowledge(locks *recordLocks, items []protocol.SettleItem) {
	for _, item := range items {
		if locks.overlapping(item.Base, item.Base+1)[0].request == r.request {
			r.pending -= int(item.Records)
		}
	}
}

// remember makes the response the session's last one, if it has records.
func (a *acquisition) remember() {
	if a.taken > 0 {
		a.lastResponse = lastResponse{request: a.requests, sent: time.Now(), pending: a.taken, alone: a.alone}
	}
}

// memberIsBusy reports whether the member may still be working on its last response.
func (s *shareSession) memberIsBusy() bool {
	return s.lastResponse.pending > 0 && time.Since(s.lastResponse.sent) < time.Duration(s.lockMillis())*time.Millisecond
}

// askForSuspect handles a suspect: a record that must be delivered alone. It reports whether the response may take no
// other records, because a suspect is next or the member is still working on one. If the response is empty and the
// member is idle, it asks for the suspect.
func (a *acquisition) askForSuspect() bool {
	var next *sharePartition
	for _, p := range a.partitions {
		if p.suspect && p.wanted && !p.asking {
			next = p
			break
		}
	}
	switch {
	case a.taken > 0:
		// The response already has records, so the suspect waits for the next.
	case a.memberIsBusy() && (next != nil || a.lastResponse.alone):
		// The member holds other records, or the previous suspect. The response stays empty until it has settled them.
		a.yields = true
	case next != nil && !a.yields:
		a.ask(next, 1, next.flags|protocol.CreditSuspect) // in the lane in which it was met
	}
	return next != nil || a.yields
}

// noteAnswer applies the flags with which a partition ends its answer to a request for records. If the response has
// redelivered records and the broker says that some are near their last attempt, it takes no further records, so that
// fewer fail together. If the response is empty and the broker has withheld a record that must be delivered alone, the
// response stays empty until the member has acknowledged what it holds.
func (a *acquisition) noteAnswer(p *sharePartition, flags uint8) {
	if a.taken > 0 {
		// With a limit of 1 or a rate, first deliveries have the flag too.
		a.nearLimit = a.nearLimit || a.retries && flags&protocol.PoolLastAttempt != 0
		a.yields = false
		return
	}
	// The response is empty although no delivery was dropped, so another member has taken any record that was passed
	// over.
	if !a.starved {
		p.passedOver = 0
	}
	// The broker has withheld the suspect because the member holds other records, perhaps through another gateway.
	if p.askedAlone() && flags&protocol.PoolSuspect != 0 {
		a.yields = true
	}
}

// pauseBeforeYielding delays, by at most limit, a response that stays empty because the member must first acknowledge
// its records. Without a pause the client would ask again at once, and a long one would delay its acknowledgements,
// which need the same connection. So the pause starts short and doubles each time. The jitter separates gateways that
// wait for each other.
func (a *acquisition) pauseBeforeYielding(limit time.Duration) {
	pause := min(max(2*a.lastResponse.pause, minYieldPause), maxYieldPause)
	a.lastResponse.pause = pause
	_ = concurrent.Sleep(a.conn.waits, min(pause+rand.N(pause), limit)) // a shorter pause is harmless
}
