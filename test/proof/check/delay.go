package check

import (
	"time"

	"github.com/millrace-mq/millrace/test/history"
)

// Fate is what the sender of a delayed message can expect from the answers that it got.
type Fate uint8

// The fates.
const (
	MayFire   Fate = iota // the publish or its cancellation got no answer
	MustFire              // acknowledged, and not cancelled
	Cancelled             // the cancellation was confirmed
)

// Delayed is a delayed message.
type Delayed struct {
	Value     string
	Sent, Due int64
	Fate      Fate
}

// Skew is a period in which a node's clock was ahead.
type Skew struct {
	From, To int64
	Ahead    time.Duration
}

// Delays is the history of a topic of delayed messages.
type Delays struct {
	Sent  []Delayed
	Reads []history.Read // of a reader that followed the topic
	Skews []Skew
}

// Check finds messages that fired early, twice, never, or after a cancellation. A message may be early by as much as
// a clock was ahead while it waited.
func (d *Delays) Check(final Contents) (found Violations) {
	fired, sent := final.counts(), map[string]Delayed{}
	for _, m := range d.Sent {
		sent[m.Value] = m
		switch n := fired[m.Value]; {
		case n > 1:
			found.add("a delayed message fires once", 0, 0, "%q fired %d times", m.Value, n)
		case n == 0 && m.Fate == MustFire:
			found.add("a delayed message fires", 0, 0, "%q is missing", m.Value)
		case n == 1 && m.Fate == Cancelled:
			found.add("a cancelled message does not fire", 0, 0, "%q fired", m.Value)
		}
	}
	for _, r := range d.Reads {
		m, ok := sent[r.Value]
		if values := final[r.Partition]; !ok || r.Offset >= uint64(len(values)) || values[r.Offset] != r.Value {
			found.add("what fired was sent, and stays", r.Partition, r.Offset, "%q", r.Value)
			continue
		}
		var allowed time.Duration
		for _, s := range d.Skews {
			if s.From <= r.At && s.To >= m.Sent {
				allowed = max(allowed, s.Ahead)
			}
		}
		if early := time.Duration(m.Due - r.At); early > allowed {
			found.add("a delayed message is not early", r.Partition, r.Offset, "%q was read at %v, %v early", r.Value, time.Duration(r.At), early)
		}
	}
	return found
}
