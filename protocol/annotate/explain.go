package annotate

import (
	"encoding/binary"
	"fmt"
	"iter"
	"strconv"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/protocol"
)

// Part is one decoded field of a frame.
//
// Ownership: Bytes aliases the input.
type Part struct {
	Pos   int // of the first byte
	Bytes []byte
	Name  string
	Value string // for display
	Wrong bool   // the field is malformed, and Value says how; Bytes may be empty

	Number bool   // a number of 1 to 8 bytes; else text or bytes
	Num    uint64 // its value
	Set    string // what it means: a set of ValueText
}

const textShown = 60 // the most bytes of a key, value or text that Value shows

// explainer decodes bytes and yields them as parts. A region is a span whose size the format states, such as a payload.
// If a field overruns its region, the rest of that region is skipped. If it overruns the input, decoding ends.
type explainer struct {
	b     []byte // the input, up to the end of the current region
	pos   int
	exact bool // b ends with a region, not with the input
	short bool // a field overran the current region
	over  bool // a field overran the input, or yield returned false
	yield func(Part) bool

	prefix string // prepended to field names while decoding a nested frame
}

// emit passes one decoded field to the caller's loop, with the prefix of a nested frame before its name. Once that loop
// has stopped or the input has ended, nothing more is passed, so the decoding functions need not check after each
// field.
func (e *explainer) emit(p Part) {
	p.Name = e.prefix + p.Name
	if !e.over && !e.yield(p) {
		e.over = true
	}
}

// done reports whether the rest of the current region must be skipped.
func (e *explainer) done() bool { return e.over || e.short }

// wrong yields a malformed part at the current position. Decoding continues.
func (e *explainer) wrong(name, format string, args ...any) {
	e.emit(Part{Pos: e.pos, Name: name, Value: fmt.Sprintf(format, args...), Wrong: true})
}

// take returns the next n bytes. If there are fewer, it yields a malformed part, ends the region or the input, and
// returns nil.
func (e *explainer) take(name string, n uint64) []byte {
	if e.done() {
		return nil
	}
	if left := len(e.b) - e.pos; n > uint64(left) {
		what := "truncated"
		if e.exact {
			what = "too short"
		}
		e.emit(Part{Pos: e.pos, Bytes: e.b[e.pos:], Name: name, Wrong: true,
			Value: fmt.Sprintf("%s: field %s needs %d bytes, %d left", what, e.prefix+name, n, left)})
		// exact means that e.b ends with a region, after which decoding can go on. Otherwise the input itself has
		// ended.
		e.short, e.over = e.exact, e.over || !e.exact
		return nil
	}
	p := e.b[e.pos : e.pos+int(n)]
	e.pos += int(n)
	return p
}

// number reads a big-endian number of size bytes, yields it as a part and returns it. set names the table of values
// with which it is shown, such as "opcode", or is empty for a plain number. If the bytes are missing, take reports that
// and the result is 0.
func (e *explainer) number(name string, size int, set string) (v uint64) {
	p := e.take(name, uint64(size))
	for _, b := range p {
		v = v<<8 | uint64(b)
	}
	if p != nil {
		e.emit(Part{Pos: e.pos - size, Bytes: p, Name: name, Value: ValueText(set, v), Number: size <= 8, Num: v, Set: set})
	}
	return v
}

// bytes yields the next n bytes as one part, unless n is 0.
func (e *explainer) bytes(name string, n uint64) []byte {
	p := e.take(name, n)
	if len(p) != 0 {
		e.emit(Part{Pos: e.pos - len(p), Bytes: p, Name: name, Value: quote(p)})
	}
	return p
}

// quote quotes p if it is UTF-8, shortened to textShown bytes, and otherwise gives its length.
func quote(p []byte) string {
	if !utf8.Valid(p) {
		return fmt.Sprintf("%d bytes", len(p))
	}
	if len(p) <= textShown {
		return strconv.Quote(string(p))
	}
	n := textShown
	for !utf8.RuneStart(p[n]) {
		n--
	}
	return fmt.Sprintf("%s… %d bytes", strconv.Quote(string(p[:n])), len(p))
}

// rest yields any bytes after a region's last field as a malformed part.
func (e *explainer) rest() {
	if n := len(e.b) - e.pos; n > 0 && !e.done() {
		p := e.take("rest", uint64(n))
		e.emit(Part{Pos: e.pos - n, Bytes: p, Name: "rest", Wrong: true, Value: fmt.Sprintf("%d bytes after the last field", n)})
	}
}

// within makes the next n bytes the current region. leave continues after them, even if they were malformed. If the
// input has fewer than n bytes, within does nothing.
func (e *explainer) within(n uint64) (leave func()) {
	if e.done() || n > uint64(len(e.b)-e.pos) {
		return func() {}
	}
	outer, exact, end := e.b, e.exact, e.pos+int(n)
	e.b, e.exact = e.b[:end], true
	return func() { e.b, e.exact, e.short, e.pos = outer, exact, false, end }
}

// Explain decodes the frame at the start of b field by field, and never reads past its end. records limits how many
// records of a DATA frame are decoded (0 = 8, negative = all); the rest become one part. Damaged and truncated bytes
// give parts with Wrong set.
func Explain(b []byte, records int) iter.Seq[Part] {
	return func(yield func(Part) bool) {
		e := explainer{b: b, yield: yield}
		e.frame(records)
	}
}

// unknownFields describes the header of an unknown class. Only the magic and the two sizes are in the same place in
// every header.
var unknownFields = func() []protocol.FieldSpec {
	list := []protocol.FieldSpec{{Name: "magic", Pos: 0, Size: 1}, {Name: "bytes1to8", Pos: 1, Size: 8}, {Name: "bytes9to16", Pos: 9, Size: 8}}
	for _, f := range protocol.MagicData.Spec().Fields {
		if f.Name == "keySize" || f.Name == "payloadSize" {
			list = append(list, f)
		}
	}
	return append(list, protocol.FieldSpec{Name: "bytes25to28", Pos: 25, Size: 4})
}()

// frame decodes one frame of any class and yields its fields, showing at most records records of a DATA frame (see
// Explain). A frame of an unknown class still has its sizes in the usual place, so its key and payload are shown as
// bytes. If a receiver could not skip such a frame, that is reported as an error first.
func (e *explainer) frame(records int) {
	// The input is empty, and take reports it as truncated.
	if e.pos == len(e.b) {
		e.take("magic", 1)
		return
	}
	start := e.pos
	m := protocol.Magic(e.b[start])
	spec := m.Spec()
	// Show the header, whose fields depend on the frame's class.
	fields := unknownFields
	if spec != nil {
		fields = spec.Fields
	} else if m == 0 {
		e.wrong("magic", "0x00 never starts a frame: a zero-filled tail")
	} else if !m.Skippable() {
		e.wrong("magic", "0x%02x is not a skippable class: the connection ends here", uint8(m))
	}
	for _, f := range fields {
		e.number(f.Name, f.Size, headerSet(m, f.Name, e.b[start:]))
	}
	if e.done() {
		return
	}
	h := protocol.HeaderOf(e.b[start:])
	if m == protocol.MagicData {
		e.data(start, h, records)
		return
	}
	// Show the key and the payload. within keeps the decoding inside the payload until leave is called.
	e.bytes("key", uint64(h.KeySize()))
	leave := e.within(uint64(h.PayloadSize()))
	if msg := payloadOf(h); msg != nil && h.PayloadSize() > 0 {
		e.message(msg.Fields, "")
		// Report any bytes of the payload after the message's last field.
		if e.exact {
			e.rest()
		}
	} else if m == protocol.MagicDeliver && h.DeliverFlags()&protocol.DeliverLeases != 0 {
		e.leases(uint64(h.PayloadSize()))
	} else {
		e.bytes("payload", uint64(h.PayloadSize()))
	}
	leave()
}

// headerSet returns the set of Values that names the values of a header field, or "". b is the header so far; the flags
// of a request depend on its opcode.
func headerSet(m protocol.Magic, field string, b []byte) string {
	switch field {
	case "magic", "opcode":
		return field
	case "timestamp":
		return "time"
	case "status":
		return "code"
	case "acks", "level":
		return "level"
	case "flags":
		switch {
		case m == protocol.MagicDeliver:
			return "deliver flags"
		case m == protocol.MagicCredit:
			return "credit flags"
		case m == protocol.MagicAck:
			return "ack flags"
		case m == protocol.MagicRequest && len(b) > 2:
			return flagSets[protocol.Opcode(binary.BigEndian.Uint16(b[1:]))]
		}
	}
	return ""
}

// flagSets maps an opcode to the set of Values for its request flags.
var flagSets = map[protocol.Opcode]string{protocol.OpTopicCreate: "create flags", protocol.OpTopicAlter: "alter flags", protocol.OpTopicDelete: "delete flags", protocol.OpScheduleCancel: "cancel flags", protocol.OpSubscriptionPurge: "purge flags", protocol.OpTopicDescribe: "describe flags", protocol.OpSubscriptionCreate: "subscription create flags",
	protocol.OpCronPut: "cron flags", protocol.OpCronDeclare: "cron flags", protocol.OpCronList: "cron flags", protocol.OpCronPause: "cron flags", protocol.OpGroupList: "groups flags", protocol.OpGroupDescribe: "groups flags"}

// payloadOf finds the layout of a frame's payload, nil when it is not known.
func payloadOf(h *protocol.Header) *MessageSpec {
	switch m := h.Magic(); {
	case m == protocol.MagicRequest:
		return ArgsOf(h.Opcode())
	case m == protocol.MagicResponse && h.Status() == protocol.OK:
		return ResultOf(h.Opcode())
	case m == protocol.MagicResponse, m == protocol.MagicAck && h.AckStatus() != protocol.OK, m == protocol.MagicGoAway:
		return MessageByName("Error")
	case m == protocol.MagicDeliver && h.DeliverFlags()&protocol.DeliverStatus != 0:
		return MessageByName("PoolStatus")
	}
	return nil
}

// leases explains a lease table of n bytes.
func (e *explainer) leases(n uint64) {
	end := uint64(e.pos) + n
	for i := 0; uint64(e.pos) < end && !e.done(); i++ {
		e.message(MessageByName("Grant").Fields, fmt.Sprintf("leases[%d].", i))
	}
}

// message explains the fields of a message, each under prefix.
func (e *explainer) message(fields []MessageField, prefix string) {
	for _, f := range fields {
		name := prefix + f.Name
		switch f.Type {
		case "u8":
			e.number(name, 1, f.Means)
		case "u16":
			e.number(name, 2, f.Means)
		case "u32":
			e.number(name, 4, f.Means)
		case "u64":
			e.number(name, 8, f.Means)
		case "str":
			e.bytes(name, e.number(name+".size", 2, ""))
		case "list":
			count := e.number(name+".count", 4, "")
			if f.Items[0].Means == "setting" {
				e.settings(name, f.Items, count)
				break
			}
			for i := uint64(0); i < count && !e.done(); i++ {
				e.message(f.Items, fmt.Sprintf("%s[%d].", name, i))
			}
		default:
			e.message(MessageByName(f.Type).Fields, name+".")
		}
		if e.done() {
			return
		}
	}
}

// data decodes what follows the header of the DATA frame at start, and verifies its checksum.
func (e *explainer) data(start int, h *protocol.Header, records int) {
	e.bytes("key", uint64(h.KeySize()))
	if n := h.PayloadSize(); n < protocol.PreludeSize+protocol.TailSize && !e.done() {
		e.wrong("payload", "%d bytes are too few for prelude and tail", n)
		e.bytes("payload", uint64(n))
		return
	}
	leave := e.within(uint64(h.PayloadSize()) - protocol.TailSize)
	p := e.prelude()
	if !e.done() {
		e.body(h, &p, records)
	}
	leave()
	for _, f := range TailFields {
		e.number("tail."+f.Name, f.Size, f.Means)
	}
	if e.done() {
		return
	}
	if f := protocol.Frame(e.b[start:e.pos]); f.Sum() == f.Check() {
		e.emit(Part{Pos: e.pos, Name: "check", Value: "holds"})
	} else {
		e.wrong("check", "mismatch: computed %016x", f.Sum())
	}
}

// prelude decodes the prelude. The result has only the fields that determine how the body is decoded.
func (e *explainer) prelude() (p protocol.Prelude) {
	known := uint8(0)
	for _, f := range PreludeFields {
		known |= f.Flag
		if f.Flag&p.Flags != f.Flag {
			continue
		}
		v := e.number("prelude."+f.Name, f.Size, f.Means)
		switch f.Name {
		case "layout":
			p.Layout, p.Codec = protocol.Layout(v&0x0F), uint8(v>>4)
		case "flags":
			p.Flags = uint8(v)
		case "opcode":
			p.Opcode = protocol.ControlOpcode(v)
		}
	}
	if unknown := p.Flags &^ known; unknown != 0 && !e.done() {
		e.wrong("prelude.flags", "0x%02x is undefined: the rest cannot be decoded", unknown)
	}
	return p
}

// body decodes the body of a DATA frame: a control record, message records, or bytes that cannot be decoded.
func (e *explainer) body(h *protocol.Header, p *protocol.Prelude, records int) {
	left := uint64(len(e.b) - e.pos)
	body := BodyOf(p.Opcode)
	switch {
	case body != nil:
		e.message(body.Fields, "")
		e.rest()
	case p.Opcode == protocol.ControlSchedule && e.prefix == "":
		// The body is a nested frame. A prefix means that this frame is nested itself, and is not descended into again.
		e.scheduled(records)
	case p.Opcode != protocol.ControlNone:
		e.bytes("body", left)
	case p.Codec != 0:
		e.bytes("compressed", left)
	case p.Layout == protocol.LayoutPlain || p.Layout == protocol.LayoutSparse:
		e.records(h, p.Layout, records)
	default:
		e.bytes("body", left)
	}
}

// scheduled decodes the frame inside a SCHEDULE record, with the prefix "frame.". A SCHEDULE record nested in that one
// is shown as bytes, so the input cannot make the recursion deeper.
func (e *explainer) scheduled(records int) {
	if e.pos < len(e.b) && protocol.Magic(e.b[e.pos]) != protocol.MagicData {
		e.wrong("frame", "magic 0x%02x where a DATA frame (0x01) must start", e.b[e.pos])
		e.bytes("body", uint64(len(e.b)-e.pos))
		return
	}
	e.prefix = "frame."
	e.frame(records)
	e.rest()
	e.prefix = ""
}

// records decodes up to most records and yields the remaining ones as one part. For the plain layout it also checks
// their number against the header.
func (e *explainer) records(h *protocol.Header, layout protocol.Layout, most int) {
	// 0 asks for the default number of records, and a negative number for all of them.
	switch {
	case most == 0:
		most = 8
	case most < 0:
		most = len(e.b)
	}
	i, count := uint32(0), h.RecordCount()
	for ; e.pos < len(e.b) && int64(i) < int64(most) && (i < count || layout != protocol.LayoutPlain) && !e.done(); i++ {
		e.record(fmt.Sprintf("records[%d].", i), layout)
	}
	left := uint64(len(e.b) - e.pos)
	// Report a wrong count, bytes after the last record, or the records that were not shown.
	switch {
	case e.done():
	case left == 0 && layout == protocol.LayoutPlain && i != count:
		e.wrong("records", "%d, but recordCount says %d", i, count)
	case layout == protocol.LayoutPlain && i == count:
		e.rest()
	case left > 0:
		p := e.take("records", left)
		e.emit(Part{Pos: e.pos - len(p), Bytes: p, Name: "records", Value: fmt.Sprintf("the remaining ones, in %d bytes", left)})
	}
}

// record decodes one record of a DATA frame, with name as the prefix of its fields. In a compacted (sparse) frame, the
// record begins with its offset. A special length means that there is no key, or no value (a tombstone), and then no
// bytes follow for it.
func (e *explainer) record(name string, layout protocol.Layout) {
	if layout == protocol.LayoutSparse {
		e.number(name+"relOffset", 4, "")
	}
	var sizes [3]uint64
	for i, f := range RecordFields {
		sizes[i] = e.number(name+f.Name, f.Size, f.Means)
	}
	k, h, v := sizes[0], sizes[1], sizes[2]
	if k != protocol.NoKeyLen {
		e.bytes(name+"key", k)
	}
	e.headers(name+"headers", h)
	if v != protocol.TombstoneLen {
		e.bytes(name+"value", v)
	}
}

// headers decodes the n bytes of a record's headers.
func (e *explainer) headers(name string, n uint64) {
	if n == 0 || e.done() {
		return
	}
	// The headers overrun their record, which take reports.
	if n > uint64(len(e.b)-e.pos) {
		e.take(name, n)
		return
	}
	leave := e.within(n)
	for i := 0; e.pos < len(e.b) && !e.done(); i++ {
		at := fmt.Sprintf("%s[%d].", name, i)
		k := e.number(at+"nameLen", 1, "")
		v := e.number(at+"valueLen", 2, "")
		e.bytes(at+"name", k)
		e.bytes(at+"value", v)
	}
	leave()
}

// ExplainMessage decodes b as exactly one message of that layout, such as a payload without its frame.
func ExplainMessage(m *MessageSpec, b []byte) iter.Seq[Part] {
	return func(yield func(Part) bool) {
		e := explainer{b: b, exact: true, yield: yield}
		e.message(m.Fields, "")
		e.rest()
	}
}

// ExplainLegacyHello decodes the legacy handshake at the start of b.
func ExplainLegacyHello(b []byte) iter.Seq[Part] {
	return func(yield func(Part) bool) {
		e := explainer{b: b, yield: yield}
		kind := uint8(e.number("kind", 1, "legacy kind"))
		if kind < protocol.LegacyProduce || kind > protocol.LegacyCommit {
			e.wrong("kind", "0x%02x is not a legacy handshake", kind)
			return
		}
		if kind != protocol.LegacyProduce {
			e.bytes("group", e.number("group.size", 1, ""))
		}
		e.bytes("topic", e.number("topic.size", 1, ""))
		e.number("partition", 4, "")
		if kind == protocol.LegacyCommit {
			e.number("offset", 8, "")
		}
	}
}

// ExplainLegacyFrame decodes a frame of the legacy protocol, whose payload is opaque.
func ExplainLegacyFrame(b []byte) iter.Seq[Part] {
	return func(yield func(Part) bool) {
		e := explainer{b: b, yield: yield}
		for _, f := range protocol.MagicData.Spec().Fields {
			e.number(f.Name, f.Size, headerSet(protocol.MagicData, f.Name, nil))
		}
		if e.over {
			return
		}
		h := protocol.HeaderOf(b)
		e.bytes("key", uint64(h.KeySize()))
		e.bytes("payload", uint64(h.PayloadSize()))
	}
}
