package operate

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// Health requests a broker's current problems.
//
//	topic str | after str
type Health struct {
	Topic string // only this topic; empty = all, and the broker as a whole
	After string // the last topic of the previous page; empty = the first page
}

// AppendTo appends the message to dst.
func (m *Health) AppendTo(dst []byte) []byte {
	return protocol.AppendStr(protocol.AppendStr(dst, m.Topic), m.After)
}

// Decode reads the message from src.
func (m *Health) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = Health{Topic: c.Str(), After: c.Str()}
	return c.Done("HEALTH")
}

// HealthReply lists the problems of the cluster and of the topics that the user may describe.
//
//	more u8 | count u32 | count × ( check str | topic str | text str ) | count u32 | count × ( topic str | state str )
type HealthReply struct {
	More     bool            // another page of Topics follows
	Problems []HealthProblem // those of /healthz; on the first page only
	Topics   []TopicHealth   // every topic that is not ok, by name
}

// HealthProblem describes one problem.
type HealthProblem struct {
	Check string // process, disk, flush, clock, topic, storage or damage; later versions may add more
	Topic string // empty if the problem concerns no single topic
	Text  string
}

// TopicHealth is the most serious state found in a topic.
type TopicHealth struct {
	Topic string
	State string // unserved, failed, read-only or damaged; later versions may add more
}

// AppendTo appends the message to dst.
func (m *HealthReply) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(append(dst, bit.Of[uint8](m.More)), uint32(len(m.Problems)))
	for _, p := range m.Problems {
		dst = protocol.AppendStr(protocol.AppendStr(protocol.AppendStr(dst, p.Check), p.Topic), p.Text)
	}
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Topics)))
	for _, t := range m.Topics {
		dst = protocol.AppendStr(protocol.AppendStr(dst, t.Topic), t.State)
	}
	return dst
}

// Decode reads the message from src.
func (m *HealthReply) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = HealthReply{More: c.U8() != 0}
	for range protocol.Room(&m.Problems, c.Count(protocol.MaxListItems, 6)) {
		m.Problems = append(m.Problems, HealthProblem{c.Str(), c.Str(), c.Str()})
	}
	for range protocol.Room(&m.Topics, c.Count(protocol.MaxListItems, 4)) {
		m.Topics = append(m.Topics, TopicHealth{c.Str(), c.Str()})
	}
	return c.Done("HEALTH reply")
}
