package producer

import (
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// attributes are the properties that all records of a frame share. The zero value describes a plain message.
type attributes struct {
	deliverAt uint64 // ns since 1970; 0 = immediately
	expireAt  uint64 // ns since 1970; 0 = never
	lane      wire.Lane
	ids       bool   // the records have IDs
	routed    uint16 // with ids: the number of partitions that the producer chose from; 0 = the caller chose
}

// prelude returns the frame prelude that encodes the attributes.
func (a *attributes) prelude() (p protocol.Prelude) {
	if a.deliverAt != 0 {
		p.Flags, p.DeliverAt = p.Flags|protocol.FlagDeliverAt, a.deliverAt
	}
	if a.expireAt != 0 {
		p.Flags, p.ExpireAt = p.Flags|protocol.FlagExpireAt, a.expireAt
	}
	if a.lane != wire.Normal {
		p.Flags, p.Lane = p.Flags|protocol.FlagLane, a.lane.Number()
	}
	if a.ids {
		p.MarkIDs(uint32(a.routed))
	}
	return p
}

// plain reports whether the message has no priority, delay, time to live or ID. Such a message is the common case, and
// a publish skips computing its attributes.
func (m *Message) plain() bool {
	return m.Lane == wire.Normal && m.Delay == 0 && m.TTL == 0 && m.DeliverAt.IsZero() && m.ID == ""
}

// expiryStep is the unit to which expiry times are rounded up, so that consecutive messages expire together and can
// share a frame.
const expiryStep = uint64(time.Millisecond)

// attributes validates the priority, delay and time to live of a message that is sent now, and converts the last two to
// absolute times. The time to live counts from when the message is due. Monotonic clock readings are stripped, because
// the broker compares the times with its wall clock.
func (m *Message) attributes(now time.Time) (a attributes, err error) {
	now = now.Round(0)
	dueAt := now
	switch {
	case m.Lane >= wire.Lanes:
		return a, &protocol.Error{Code: protocol.BadRequest, Detail: "unknown priority", Actual: uint64(m.Lane), Limit: wire.Lanes - 1, Setting: "lane"}
	case m.Delay != 0 && !m.DeliverAt.IsZero():
		return a, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("both Delay = %v and DeliverAt = %v are set; choose one", m.Delay, m.DeliverAt.Format(time.RFC3339Nano)), Setting: "delay"}
	case m.Delay < 0:
		return a, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("Delay = %v is negative", m.Delay), Setting: "delay"}
	case m.TTL < 0:
		return a, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("TTL = %v is negative", m.TTL), Setting: "ttl"}
	case m.Delay != 0:
		dueAt = now.Add(m.Delay)
	case m.DeliverAt.Round(0).After(now):
		dueAt = m.DeliverAt.Round(0)
	}
	if err := CheckDelay(dueAt.Sub(now)); err != nil { // Sub saturates instead of overflowing
		return a, err
	}
	a.lane, a.ids = m.Lane, m.ID != ""
	if dueAt.After(now) {
		a.deliverAt = uint64(dueAt.UnixNano())
	}
	if m.TTL > 0 {
		from := uint64(dueAt.UnixNano())
		if longest := math.MaxInt64 - from - expiryStep; uint64(m.TTL) > longest {
			return a, &protocol.Error{Code: protocol.BadRequest, Detail: "TTL in ms: it expires after the year 2262",
				Actual: ceilMillis(m.TTL), Limit: longest / expiryStep, Setting: "ttl"}
		}
		// The expiry is rounded up to a multiple of expiryStep.
		a.expireAt = (from + uint64(m.TTL) + expiryStep - 1) / expiryStep * expiryStep
	}
	return a, nil
}

// CheckDelay refuses a delay longer than MaxDelay.
func CheckDelay(d time.Duration) error {
	if d <= protocol.MaxDelay {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Detail: "delay in ms", Actual: ceilMillis(d), Limit: uint64(protocol.MaxDelay / time.Millisecond), Setting: "delay"}
}

// ceilMillis is d in ms, rounded up.
func ceilMillis(d time.Duration) uint64 { return (uint64(d) + expiryStep - 1) / expiryStep }
