package protocol

import (
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/match"
)

// FeatureFilters in HELLO means that its sender knows SubscriptionSpec.Match. Neither side sends a filter to a peer
// without it.
const FeatureFilters uint64 = 1 << 39

// NoFilter as SubscriptionSpec.Match in a request means that the subscription takes every message. It removes a filter.
const NoFilter = "-"

// matchSeparator precedes the filter in the last string of a SubscriptionSpec. No topic's name contains it, so a broker
// that does not know filters refuses the request instead of creating a queue without one.
const matchSeparator = "\x00"

// lastString returns the dead-letter topic and the filter as they are encoded.
func (m *SubscriptionSpec) lastString() string {
	if m.Match == "" {
		return m.DeadLetter
	}
	return m.DeadLetter + matchSeparator + m.Match
}

// setLastString is the inverse of lastString.
func (m *SubscriptionSpec) setLastString(s string) {
	m.DeadLetter, m.Match, _ = strings.Cut(s, matchSeparator)
	if m.Match == "" {
		m.DeadLetter = s // so that Check refuses a separator without a filter
	}
}

func checkMatch(text string) error {
	if text == "" || text == NoFilter {
		return nil
	}
	if _, err := match.Parse(text); err != nil {
		return &Error{Code: BadRequest, Detail: "invalid filter: " + err.Error(), Setting: "match",
			Hint: "name one header and its exact values or prefixes, as in type=order.refunded,payment.*"}
	}
	return nil
}

// FilterRecord is the body of a FILTER record: a subscription's filter has examined a range of messages.
//
//	generation u32 | base u64 | records u32 | passed str
type FilterRecord struct {
	Generation uint32
	Base       uint64
	Records    uint32

	// Passed has one bit for each message, from the lowest bit of the first byte on. It is 0 if the message was filtered.
	// Zero bytes at the end may be omitted.
	Passed string
}

// End is the offset after the last one.
func (m *FilterRecord) End() uint64 { return m.Base + uint64(m.Records) }

// Filtered reports whether the record keeps the message at an offset out of its subscription.
func (m *FilterRecord) Filtered(offset uint64) bool {
	if offset < m.Base || offset >= m.End() {
		return false
	}
	bit := offset - m.Base
	return bit/8 >= uint64(len(m.Passed)) || m.Passed[bit/8]&(1<<(bit%8)) == 0
}

// AppendTo appends the body to dst.
func (m *FilterRecord) AppendTo(dst []byte) []byte {
	dst = appendU32(dst, m.Generation)
	dst = appendU64(dst, m.Base)
	dst = appendU32(dst, m.Records)
	return appendString(dst, m.Passed)
}

// Decode reads the body from src.
func (m *FilterRecord) Decode(src []byte) error {
	c := cursor{b: src}
	*m = FilterRecord{Generation: c.u32(), Base: c.u64(), Records: c.u32(), Passed: c.str()}
	return c.done("FILTER record")
}
