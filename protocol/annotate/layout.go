package annotate

import (
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

// MessageField is one field of a message.
type MessageField struct {
	Name  string
	Type  string         // u8, u16, u32, u64, str (u16 length + bytes), list, or the name of a message in lower case
	Means string         // the set of Values that the number is from; "time" = ns since 1970; "" = a plain number
	Text  string         // its description; "" if the name is enough
	Items []MessageField // of a list: a u32 count, then these fields for each item
}

// MessageSpec is one row of the message table.
type MessageSpec struct {
	Name   string // as the opcode table's Args and Result name it
	Text   string
	Fields []MessageField
}

// MessageByName returns the row with that name, ignoring case, or nil.
func MessageByName(name string) *MessageSpec {
	for i := range Messages {
		if strings.EqualFold(Messages[i].Name, name) {
			return &Messages[i]
		}
	}
	return nil
}

// Layout formats the fields in the notation of the reference: name type | name type | …
func (m *MessageSpec) Layout() string { return layoutOf(m.Fields) }

func layoutOf(fields []MessageField) string {
	parts := make([]string, 0, len(fields))
	for _, f := range fields {
		switch {
		case f.Type == "list":
			parts = append(parts, "count u32 | count × ( "+layoutOf(f.Items)+" )")
		case f.Type == f.Name:
			parts = append(parts, f.Name)
		default:
			parts = append(parts, f.Name+" "+f.Type)
		}
	}
	return strings.Join(parts, " | ")
}

// ArgsOf returns the layout of the payload of a request, nil when it has none.
func ArgsOf(o protocol.Opcode) *MessageSpec {
	if s := o.Spec(); s != nil {
		return messageIn(s.Args)
	}
	return nil
}

// ResultOf returns the layout of the payload of a successful response, nil when it has none.
func ResultOf(o protocol.Opcode) *MessageSpec {
	if s := o.Spec(); s != nil {
		return messageIn(s.Result)
	}
	return nil
}

// BodyOf returns the layout of a control record's body, or nil if it has no body or its body is a DATA frame.
func BodyOf(c protocol.ControlOpcode) *MessageSpec {
	for i := range protocol.Controls {
		if protocol.Controls[i].Opcode == c && protocol.Controls[i].Body != "" {
			return MessageByName(protocol.Controls[i].Body)
		}
	}
	return nil
}

// messageIn returns the first message named in the Args or Result text of an opcode, such as "key topic, Open".
func messageIn(text string) *MessageSpec {
	for word := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ' ' || r == ',' || r == ';' }) {
		for i := range Messages {
			if Messages[i].Name == word {
				return &Messages[i]
			}
		}
	}
	return nil
}

// DataField is one field of a DATA frame after its key.
type DataField struct {
	Name  string
	Size  int   // bytes
	Flag  uint8 // of the prelude: the flag that announces it; 0 = always there
	Means string
	Text  string
}

// PreludeFields is the table of the prelude, in order.
var PreludeFields = []DataField{
	{"layout", 1, 0, "layout", "low nibble: record layout; high nibble: codec, 0 = none"},
	{"flags", 1, 0, "prelude flags", "which of the following fields are present"},
	{"opcode", 2, 0, "control", "0 = messages, otherwise the kind of control record"},
	{"producerID", 8, protocol.FlagProducer, "", "the batch's producer"},
	{"producerEpoch", 2, protocol.FlagProducer, "", "a newer epoch fences the older ones; 65,534 with producerID 0 in a dead letter that the broker wrote for a group"},
	{"firstSequence", 4, protocol.FlagProducer, "", "sequence of the first record of the batch; each record takes one, modulo 2^32; with producerID and producerEpoch 0 in a delayed step of a flow, the generation of its queue"},
	{"deliverAt", 8, protocol.FlagDeliverAt, "time", "not visible before; not 0. In a stored opaque frame without a ticket: the timestamp of a legacy producer"},
	{"expireAt", 8, protocol.FlagExpireAt, "time", "queues do not deliver it after this time; not 0, and later than deliverAt if both are present"},
	{"lane", 1, protocol.FlagLane, "lane", "priority, see below; normal if absent"},
	{"ticket", 8, protocol.FlagTicket, "", "index of the SCHEDULE record that the frame was fired from or, in a SCHEDULE record, of the one that it replaces; from 2^63, the number of an occurrence of a recurring schedule; 2^61 plus a queue's generation in a frame for only that queue, and also plus 2^32 if stream readers skip it; 2^61 + 2^59 plus the top 59 bits of the xxh64 of a group's name in a frame for only that group; from a client it is refused, except in a redrive run"},
}

// RecordFields is the table of a record's prefix. key, headers and value follow in this order.
var RecordFields = []DataField{
	{"keyLen", 2, 0, "keyLen", "bytes of the key; 65535 = no key"},
	{"headersLen", 2, 0, "", "bytes of all headers"},
	{"valueLen", 4, 0, "valueLen", "bytes of the value; 4294967295 = no value, a tombstone"},
}

// TailFields is the table of the tail, in order. All but check are zero from a client and
// stamped by the broker.
var TailFields = []DataField{
	{"index", 8, 0, "", "ordinal of the frame in its partition's log, from 1"},
	{"term", 4, 0, "", "leadership term; 1 on a standalone broker"},
	{"stampFlags", 4, 0, "stamp flags", "see below"},
	{"settledLag", 4, 0, "lag", "index minus the log's commit index at the append; 4294967295 = at least that much"},
	{"check", 8, 0, "check", "see below"},
}
