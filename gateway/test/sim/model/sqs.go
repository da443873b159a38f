package model

import (
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
)

// Queue is the history of an SQS queue.
type Queue struct {
	FIFO              bool
	GroupBatches      bool // a response may have several messages of a group
	Visibility, Delay time.Duration
	MaxReceives       int // of the redrive policy; 0 = none

	Messages []*Message // by number
	Purges   []*model.Call

	// EpochRose says that a partition may have lost the end of its log. Older receipts then need their lease.
	EpochRose bool
}

// Message is one message. In a FIFO queue it can have several sends, with the same deduplication ID.
type Message struct {
	Number   int
	Group    string
	Delay    time.Duration
	Sends    []*Send
	Receives []*Receive

	LetterID     string        // its MessageId in the dead-letter queue at the end; empty = it is not there
	LetterSought time.Duration // the start of the last receive that found it there
	Letters      int           // how many dead letters were written for it
	LetterOffset uint64        // of the last of those
}

// Send is an entry of a SendMessageBatch.
type Send struct {
	model.Call
	Batch int    // identifies the list of entries
	ID    string // the MessageId, if it was confirmed
}

// Receive is one delivery, with the uses of its receipt.
type Receive struct {
	model.Call
	Response   *Response
	ID         string
	Count      int
	Visibility time.Duration
	Changes    []*Change
	Delete     *model.Call // nil = none
}

// Response is the answer to a ReceiveMessage.
type Response struct {
	Limit    int // MaxNumberOfMessages
	Messages []*Message
}

// Change is a ChangeMessageVisibility.
type Change struct {
	model.Call
	Visibility time.Duration
}

// messageCheck judges one message.
type messageCheck struct {
	*Message
	model.Conditions
	queue   *Queue
	verdict *model.Verdict
}

// Check applies the rules to each message. The queue was empty at the given time.
func (q *Queue) Check(c model.Conditions, end time.Duration) (v model.Verdict) {
	for _, message := range q.Messages {
		m := messageCheck{Message: message, Conditions: c, queue: q, verdict: &v}
		for _, r := range m.Receives {
			m.checkReceive(r)
			m.checkDelete(r)
		}
		m.checkEnd(end)
		if q.FIFO {
			m.checkOrder()
			m.checkOneWorker()
			m.checkBatches()
		}
	}
	return v
}

func (m *messageCheck) require(holds bool, rule model.Rule, format string, args ...any) {
	if !holds {
		m.verdict.Require(false, rule, "message %d: %s", m.Number, fmt.Sprintf(format, args...))
	}
}

// confirmed returns when a send of the message was first confirmed, or Never.
func (m *Message) confirmed() time.Duration {
	at := model.Never
	for _, s := range m.Sends {
		if s.Outcome == model.Done {
			at = min(at, s.End)
		}
	}
	return at
}

// deleted returns when a deletion was first confirmed that must have had an effect, or Never.
func (m *messageCheck) deleted() time.Duration {
	at := model.Never
	for _, r := range m.Receives {
		if r.Delete == nil || r.Delete.Outcome != model.Done {
			continue
		}
		hadLease := m.durable(r) && r.Delete.End < m.hiddenUntil(r, r.Delete.End)
		// A FIFO queue answers such a receipt with an error.
		if !m.queue.EpochRose || m.queue.FIFO || hadLease || m.Calm(r.Delete.End) {
			at = min(at, r.Delete.End)
		}
	}
	return at
}

// mayBeGoneBy reports whether a deletion or a purge can have removed the message by t.
func (q *Queue) mayBeGoneBy(m *Message, t time.Duration) bool {
	deletes := func(r *Receive) bool { return r.Delete != nil && r.Delete.PossibleBy(t) }
	purges := func(p *model.Call) bool { return p.PossibleBy(t) && !p.DoneBefore(m.Sends[0].Start) }
	return slices.ContainsFunc(m.Receives, deletes) || slices.ContainsFunc(q.Purges, purges)
}

// durable reports whether the queue must remember a delivery. Otherwise a failure can make it repeat the count.
func (m *messageCheck) durable(r *Receive) bool { return m.queue.FIFO || m.Calm(r.End) }

// checkID requires that the message has the MessageId of the send that was stored.
func (m *messageCheck) checkID(id string) {
	stored := func(s *Send) bool { return s.Start <= m.confirmed() && (s.Outcome == model.Unknown || s.ID == id) }
	m.require(slices.ContainsFunc(m.Sends, stored), "sqs/message-id", "it arrived with the MessageId %s, which is not that of its first send", id)
	for _, r := range m.Receives {
		m.require(r.ID == id, "sqs/once", "it arrived with the MessageIds %s and %s", id, r.ID)
	}
}

func (m *messageCheck) checkReceive(r *Receive) {
	q := m.queue
	m.checkID(r.ID)
	m.require(r.End+m.Slack >= m.Sends[0].Start+m.Delay, "sqs/delay", "it arrived at %v, during its delay", r.End)
	fromLeader := q.FIFO || !mayBeDeposed(m.Conditions, r.Start, r.End)
	m.require(!fromLeader || r.Start <= m.deleted(), "sqs/deleted", "it arrived at %v, after its deletion at %v", r.End, m.deleted())
	m.require(r.Count >= 1 && (q.MaxReceives == 0 || r.Count <= q.MaxReceives), "sqs/max-receives", "it arrived at %v with the count %d", r.End, r.Count)
	for _, p := range q.Purges {
		purged := m.confirmed() < p.Start && p.DoneBefore(r.Start)
		m.require(!fromLeader || !purged, "sqs/purge", "it arrived at %v, after the purge at %v", r.End, p.End)
	}
	for _, earlier := range m.Receives {
		if earlier == r || !m.durable(earlier) || !m.durable(r) {
			continue
		}
		rises := r.Count > earlier.Count || r.Count < earlier.Count && r.Start <= earlier.End
		m.require(rises, "sqs/count", "it had the count %d at %v, and %d at %v", earlier.Count, earlier.End, r.Count, r.End)
		if r.Count > earlier.Count {
			until := m.hiddenUntil(earlier, r.End)
			m.require(r.End >= until, "sqs/visibility", "it arrived at %v, but was hidden until %v", r.End, until)
		}
	}
}

// hiddenUntil returns the earliest end of a delivery's visibility timeout, given the changes that had begun by t.
func (m *messageCheck) hiddenUntil(r *Receive, t time.Duration) time.Duration {
	until := r.Start + r.Visibility - m.Slack
	for _, c := range r.Changes {
		switch changed := c.Start + c.Visibility - m.Slack; {
		case c.DoneBefore(until):
			until = changed
		case c.PossibleBy(t):
			until = min(until, changed)
		}
	}
	for _, other := range m.Receives {
		for _, c := range other.Changes {
			// In a standard queue, a late receipt changes the timeout of the worker that has the message now.
			if other != r && !m.queue.FIFO && c.PossibleBy(t) && !c.DoneBefore(r.Start) {
				until = min(until, c.Start+c.Visibility-m.Slack)
			}
		}
	}
	return until
}

// checkDelete requires that only a FIFO queue refuses a receipt, and only while another worker has the message.
func (m *messageCheck) checkDelete(r *Receive) {
	if r.Delete == nil || r.Delete.Outcome != model.Refused {
		return
	}
	receivedAgain := slices.ContainsFunc(m.Receives, func(other *Receive) bool { return other.Count > r.Count && other.Start <= r.Delete.End })
	late := r.Delete.End >= m.hiddenUntil(r, r.Delete.End) && (receivedAgain || !m.Calm(r.Delete.End))
	m.require(m.queue.FIFO && late, "sqs/receipt", "its deletion was refused at %v", r.Delete.End)
}

// checkEnd requires that the message has left the queue for a reason.
func (m *messageCheck) checkEnd(end time.Duration) {
	q, isLetter := m.queue, m.LetterID != ""
	m.require(m.confirmed() == model.Never || isLetter || q.mayBeGoneBy(m.Message, end), "sqs/durable", "it is lost")
	m.require(m.Letters <= 1, "sqs/dead-letter", "it has %d dead letters", m.Letters)
	if isLetter {
		m.checkID(m.LetterID)
		// A slow worker can still delete the message after its letter was found.
		m.require(m.LetterSought <= m.deleted(), "sqs/deleted", "it was a dead letter at %v, after its deletion at %v", m.LetterSought, m.deleted())
	}
	if m.Letters > 0 && m.Calm(end) { // a failure can lose a response
		m.require(len(m.Receives) == q.MaxReceives, "sqs/dead-letter", "it became a dead letter after %d receives", len(m.Receives))
	}
}

// precedes reports whether a message is before another in their group.
func (m *Message) precedes(other *Message) bool {
	if m.Group != other.Group || m == other {
		return false
	}
	first, second := m.Sends[0], other.Sends[0]
	inOneBatch := first.Batch == second.Batch && first.Outcome == model.Done && second.Outcome == model.Done
	return m.confirmed() < second.Start || inOneBatch && m.Number < other.Number
}

// checkOrder requires that the later messages of its group follow the message in a response, or else wait until it has
// left the queue. Dead letters keep that order.
func (m *messageCheck) checkOrder() {
	for _, later := range m.queue.Messages {
		if !m.precedes(later) {
			continue
		}
		if m.Letters > 0 && later.Letters > 0 {
			m.require(m.LetterOffset < later.LetterOffset, "sqs/letter-order", "message %d of its group became a dead letter first", later.Number)
		}
		for _, next := range later.Receives {
			if together := next.Response.Messages; m.queue.GroupBatches && slices.Contains(together[:slices.Index(together, later)], m.Message) {
				continue
			}
			gone := m.Letters > 0 || m.queue.mayBeGoneBy(m.Message, next.End)
			for _, r := range m.Receives {
				gone = gone && r.Start <= next.End && r.Response != next.Response
			}
			m.require(gone, "sqs/group-order", "message %d of its group arrived before it had ended, at %v", later.Number, next.End)
		}
	}
}

// mayHaveEnded reports whether a delivery can have ceased to be in flight by t.
func (m *messageCheck) mayHaveEnded(r *Receive, t time.Duration) bool {
	return t >= m.hiddenUntil(r, t) || m.queue.mayBeGoneBy(m.Message, t)
}

// checkOneWorker requires that no other response has a message of its group while the message is in flight.
func (m *messageCheck) checkOneWorker() {
	for _, message := range m.queue.Messages[:m.Number] {
		if message.Group != m.Group {
			continue
		}
		other := messageCheck{Message: message, Conditions: m.Conditions, queue: m.queue}
		for _, r := range m.Receives {
			for _, theirs := range other.Receives {
				apart := r.Response == theirs.Response || m.mayHaveEnded(r, theirs.End) || other.mayHaveEnded(theirs, r.End)
				m.require(apart, "sqs/group-in-flight", "it arrived at %v, and message %d of its group at %v", r.End, other.Number, theirs.End)
			}
		}
	}
}

// checkBatches requires that a response with room to spare has the later messages of the group too. With a redrive policy,
// a message may have to wait for a response of its own.
func (m *messageCheck) checkBatches() {
	q := m.queue
	if !q.GroupBatches || q.MaxReceives > 0 {
		return
	}
	for _, r := range m.Receives {
		if len(r.Response.Messages) == r.Response.Limit || !m.Calm(r.End) {
			continue
		}
		for _, later := range q.Messages {
			visible := later.confirmed() < r.Start-2*later.Delay-m.Slack && !q.mayBeGoneBy(later, r.End)
			missing := m.precedes(later) && visible && !slices.Contains(r.Response.Messages, later)
			m.require(!missing, "sqs/group-batch", "it arrived at %v without message %d of its group", r.End, later.Number)
		}
	}
}
