package annotate

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// maxBuilt is the largest result of Build: a PRODUCE header and the largest DATA frame.
const maxBuilt = protocol.MaxDataFrame + protocol.HeaderSize

// maxBuiltItems is the most items that Build puts in a list.
const maxBuiltItems = 1 << 16

// defaults are the values of omitted fields for which 0 would make no sense.
var defaults = map[string]string{
	"correlation": "1", "sequence": "1", "acks": "topic",
	"HELLO.minVersion": "1", "HELLO.maxVersion": "1", "HELLO.client": "millrace-nc", "HELLO.features": everyFeature(),
	"SUBSCRIBE.subscription": "1", "SUBSCRIBE.credit": "1048576",
	"GROUP_SUBSCRIBE.subscription": "1", "GROUP_SUBSCRIBE.credit": "1048576",
	"POOL_SUBSCRIBE.subscription": "1", "POOL_SUBSCRIBE.consumer": "1", "POOL_SUBSCRIBE.holder": "millrace-nc",
	"QUEUE_SUBSCRIBE.subscription": "1", "QUEUE_SUBSCRIBE.credit": "10", "QUEUE_SUBSCRIBE.consumer": "1", "QUEUE_SUBSCRIBE.holder": "millrace-nc",
	"GROUP_JOIN.member": "1", "GROUP_JOIN.client": "millrace-nc",
	"SETTLE.subscription": "1", "UNSUBSCRIBE.subscription": "1",
	"CREDIT.subscription": "1",
}

// everyFeature returns the bits of all named features, in decimal. It is the default for the features of a HELLO that
// Build makes, so that such a connection can use everything that the broker supports.
func everyFeature() string {
	var all uint64
	for _, v := range valuesOf("features") {
		all |= v.value
	}
	return decimal(all)
}

// Build builds a frame from words. The first is an opcode, a class or raw. The others are field=value, with the
// field names that Explain uses:
//
//	OPEN key=orders partition=0
//	SUBSCRIBE handle=1 from=-100 credit=4096
//	PRODUCE handle=1 key=o-7 value="12.50" lane=high
//	DATA records[0].value=a records[1].value=b
//	RESPONSE opcode=OPEN status=UNKNOWN_TOPIC detail="no such topic"
//	raw hex:0201ff
//
// Omitted fields are 0 or empty. Sizes, counts and checksums are computed unless they are given, so malformed frames
// can be built too. If header and message have a field of the same name, header.NAME selects the header's. payload=
// replaces all fields of a message. For a PRODUCE, words that are not header fields build the DATA frame after it;
// runBytes= without them gives only the header. Values are parsed by ParseValue and ParseBytes, and positions by
// protocol.ParsePosition.
//
// Bounds: 64 Ki items per list, and one frame of protocol.MaxDataFrame bytes. Errors: unknown names and values, with
// a list of the valid ones; exceeded bounds.
func Build(words []string, now time.Time) ([]byte, error) {
	if len(words) == 0 {
		return nil, errors.New("no frame given; start with an opcode or a class")
	}
	if words[0] == "raw" {
		return ParseBytes(strings.Join(words[1:], ""), maxBuilt)
	}
	b := &builder{fields: map[string]string{}, used: map[string]bool{}, now: now}
	for _, w := range words[1:] {
		name, value, ok := strings.Cut(w, "=")
		if _, twice := b.fields[name]; !ok || twice {
			return nil, fmt.Errorf("%q: expected field=value, with each field once", w)
		}
		b.fields[name] = value
	}
	m, err := b.classOf(words[0])
	if err != nil {
		return nil, err
	}
	var out []byte
	switch m {
	case protocol.MagicData:
		out = b.data()
	case protocol.MagicProduce:
		out = b.produce()
	default:
		out = b.control(m)
	}
	return out, errors.Join(b.err, b.unused())
}

// builder builds one frame from the field=value words of Build.
type builder struct {
	fields map[string]string // the words, by field name
	used   map[string]bool   // the fields that the frame has consumed
	known  []string          // every field name that was looked up, for error messages
	kind   string            // the word that names the frame, for defaults
	now    time.Time
	err    error // the first error
}

func (b *builder) fail(name, format string, args ...any) {
	if b.err == nil {
		b.err = fmt.Errorf(name+": "+format, args...)
	}
}

// classOf returns the class of frame that the first word names. An opcode means a REQUEST, and sets the opcode field
// unless it was given.
func (b *builder) classOf(word string) (protocol.Magic, error) {
	b.kind = strings.ToUpper(word)
	if v, _, ok := namedValue("magic", word); ok {
		return protocol.Magic(v), nil
	}
	if v, err := ParseValue("opcode", word, b.now); err == nil && v <= 0xFFFF {
		if _, named := b.fields["opcode"]; !named {
			b.fields["opcode"] = strconv.FormatUint(v, 10)
		}
		return protocol.MagicRequest, nil
	}
	return 0, fmt.Errorf("%q is neither an opcode (%s) nor a class (%s)", word, strings.Join(namesOf("opcode"), ", "), strings.Join(namesOf("magic"), ", "))
}

// text returns the text that the user has given for a field, or else the field's default, and false if there is
// neither. It also notes that the field exists and was used, so that unused can report a misspelled field and list the
// valid ones.
func (b *builder) text(name string) (string, bool) {
	b.known = append(b.known, name)
	if t, ok := b.fields[name]; ok {
		b.used[name] = true
		return t, true
	}
	if t, ok := defaults[b.kind+"."+name]; ok {
		return t, true
	}
	t, ok := defaults[name]
	return t, ok
}

// named reports whether a value was given for the field or for anything nested in it.
func (b *builder) named(prefix string) bool {
	for name := range b.fields {
		if name == prefix || strings.HasPrefix(name, prefix+".") || strings.HasPrefix(name, prefix+"[") {
			return true
		}
	}
	return false
}

// number appends the field as a big-endian number of size bytes. otherwise is its value if it was not given and has no
// default. The word "max" means the largest number that fits.
func (b *builder) number(dst []byte, name string, size int, set string, otherwise uint64) []byte {
	v := otherwise
	if t, ok := b.text(name); ok {
		got, err := ParseValue(set, t, b.now)
		most := ^uint64(0) >> (64 - 8*min(size, 8))
		switch {
		case err != nil:
			b.fail(name, "%v", err)
		case t == "max":
			got = most
		case got > most:
			b.fail(name, "%d does not fit in %d bytes", got, size)
		}
		v = got
	}
	for i := size - 1; i >= 0; i-- {
		if i >= 8 {
			dst = append(dst, 0)
			continue
		}
		dst = append(dst, byte(v>>(8*i)))
	}
	return dst
}

func (b *builder) bytes(name string) []byte {
	t, ok := b.text(name)
	if !ok {
		return nil
	}
	v, err := ParseBytes(t, maxBuilt)
	if err != nil {
		b.fail(name, "%v", err)
	}
	return v
}

// count returns the length of a list: one more than the highest i for which name[i] was given.
func (b *builder) count(name string) int {
	n := 0
	for field := range b.fields {
		rest, ok := strings.CutPrefix(field, name+"[")
		digits, _, closed := strings.Cut(rest, "]")
		i, err := strconv.Atoi(digits)
		if !ok || !closed || err != nil || i < 0 {
			continue
		}
		if i >= maxBuiltItems {
			b.fail(name, "%d items, at most %d", i+1, maxBuiltItems)
			return 0
		}
		n = max(n, i+1)
	}
	return n
}

// message appends the encoding of a message, taking each field's value from the user's words under prefix plus the
// field's name. The sizes of strings and the counts of lists are computed, but can be given as NAME.size and NAME.count
// to build a malformed message. A position may also be given as one word, such as from=-100.
func (b *builder) message(dst []byte, fields []MessageField, prefix string) []byte {
	for _, f := range fields {
		name := prefix + f.Name
		switch f.Type {
		case "u8":
			dst = b.number(dst, name, 1, f.Means, 0)
		case "u16":
			dst = b.number(dst, name, 2, f.Means, 0)
		case "u32":
			dst = b.number(dst, name, 4, f.Means, 0)
		case "u64":
			dst = b.number(dst, name, 8, f.Means, 0)
		case "str":
			v := b.bytes(name)
			dst = append(b.number(dst, name+".size", 2, "", uint64(len(v))), v...)
		case "list":
			n := b.count(name)
			dst = b.number(dst, name+".count", 4, "", uint64(n))
			for i := 0; i < n && b.err == nil; i++ {
				dst = b.message(dst, f.Items, fmt.Sprintf("%s[%d].", name, i))
			}
		// A position that is given as one word is first split into its fields, and then encoded like any nested message.
		case "position":
			if t, ok := b.fields[name]; ok {
				b.position(name, t)
			}
			fallthrough
		default:
			dst = b.message(dst, MessageByName(f.Type).Fields, name+".")
		}
	}
	return dst
}

// position parses a position such as "-100" and sets the fields name.kind and name.value from it.
func (b *builder) position(name, text string) {
	b.used[name] = true
	p, err := protocol.ParsePosition(text, b.now)
	if err != nil {
		b.fail(name, "%v", err)
		return
	}
	kind, value := name+".kind", name+".value"
	if _, twice := b.fields[kind]; twice {
		b.fail(name, "conflicts with %s", kind)
	}
	b.fields[kind], b.fields[value] = strconv.Itoa(int(p.Kind)), strconv.FormatUint(p.Value, 10)
}

// headerName returns the name under which a header field is given. It has the prefix "header." if the caller used that
// prefix, or if the message has a field of the same name.
func (b *builder) headerName(name string, message *MessageSpec) string {
	if _, ok := b.fields["header."+name]; ok || message != nil && hasField(message.Fields, name) {
		return "header." + name
	}
	return name
}

func hasField(fields []MessageField, name string) bool {
	return slices.ContainsFunc(fields, func(f MessageField) bool { return f.Name == name })
}

// header appends the header of a frame of class m, with each field from the user's words. key, payload and last are the
// computed values of keySize, payloadSize and the header's last field (a record count or the bytes that follow), which
// apply unless the user has given others. message is the layout of the payload, or nil, and is needed to tell header
// fields from payload fields of the same name.
func (b *builder) header(dst []byte, m protocol.Magic, message *MessageSpec, key, payload, last uint64) []byte {
	start := len(dst)
	for _, f := range m.Spec().Fields {
		otherwise := uint64(0)
		switch {
		case f.Name == "magic":
			otherwise = uint64(m)
		case f.Name == "keySize":
			otherwise = key
		case f.Name == "payloadSize":
			otherwise = payload
		case f.Pos == 25:
			// The last field of the header has this position in every class, under different names.
			otherwise = last
		}
		dst = b.number(dst, b.headerName(f.Name, message), f.Size, headerSet(m, f.Name, dst[start:]), otherwise)
	}
	return dst
}

// control builds a frame of any class other than DATA and PRODUCE. The header decides which message the payload holds,
// so a provisional header is built first. The payload is raw bytes if the user has given payload= or its layout is
// unknown, a lease table for an ordinary DELIVER, and otherwise that message. The error in an ACK or GOAWAY is
// optional, and is added only if one of its fields was given.
func (b *builder) control(m protocol.Magic) []byte {
	var h protocol.Header
	copy(h[:], b.probe(m))
	message := payloadOf(&h)
	key := b.bytes("key")
	var payload []byte
	switch {
	case b.named("payload") || message == nil && m != protocol.MagicDeliver:
		payload = b.bytes("payload")
	case m == protocol.MagicDeliver && message == nil:
		for i := range b.count("leases") {
			payload = b.message(payload, MessageByName("Grant").Fields, fmt.Sprintf("leases[%d].", i))
		}
	case m == protocol.MagicRequest || m == protocol.MagicResponse || m == protocol.MagicDeliver || b.anyOf(message.Fields):
		payload = b.message(nil, message.Fields, "")
	}
	out := b.header(nil, m, message, uint64(len(key)), uint64(len(payload)), 0)
	return append(append(out, key...), payload...)
}

// anyOf reports whether a value was given for any of the fields.
func (b *builder) anyOf(fields []MessageField) bool {
	return slices.ContainsFunc(fields, func(f MessageField) bool { return b.named(f.Name) })
}

// probe builds a provisional header, whose opcode and status determine the layout of the payload. It uses a separate
// builder, so no field is marked as used.
func (b *builder) probe(m protocol.Magic) []byte {
	p := &builder{fields: b.fields, used: map[string]bool{}, now: b.now}
	return p.header(nil, m, nil, 0, 0, 0)
}

// unused returns an error for the first given field, in sorted order, that the frame does not have.
func (b *builder) unused() error {
	for _, name := range slices.Sorted(func(yield func(string) bool) {
		for name := range b.fields {
			// classOf may have added opcode itself, so that field is never reported.
			if !b.used[name] && name != "opcode" && !yield(name) {
				return
			}
		}
	}) {
		return fmt.Errorf("%s has no field %s; it has %s", b.kind, name, strings.Join(b.known, ", "))
	}
	return nil
}

// produce builds a PRODUCE header and the DATA frame that follows it. The words that name no header field go to that
// frame, where key= means the key of its first record. If runBytes= is given and no word is left for the frame, only
// the header is built, so that the frames can be sent separately.
func (b *builder) produce() []byte {
	var frame []byte
	rest := map[string]string{}
	for name, v := range b.fields {
		if !slices.ContainsFunc(protocol.MagicProduce.Spec().Fields, func(f protocol.FieldSpec) bool { return f.Name == strings.TrimPrefix(name, "header.") }) {
			rest[name] = v
			b.used[name] = true
		}
	}
	if _, alone := b.fields["runBytes"]; len(rest) > 0 || !alone {
		if key, ok := rest["key"]; ok {
			delete(rest, "key")
			rest["records[0].key"] = key
		}
		d := &builder{fields: rest, used: map[string]bool{}, kind: "PRODUCE", now: b.now}
		frame = d.data()
		b.err = errors.Join(d.err, d.unused())
	}
	return append(b.header(nil, protocol.MagicProduce, nil, 0, 0, uint64(len(frame))), frame...)
}

// shortNames expands abbreviations: "value" and "headers[i]" belong to records[0], and an optional prelude field such
// as "lane" to the prelude.
func (b *builder) shortNames() {
	move := func(from, to string) {
		if v, ok := b.fields[from]; ok {
			delete(b.fields, from)
			b.fields[to] = v
		}
	}
	for _, f := range PreludeFields {
		if f.Flag != 0 {
			move(f.Name, "prelude."+f.Name)
		}
	}
	move("value", "records[0].value")
	for i := range b.count("headers") {
		for _, part := range []string{"name", "value"} {
			move(fmt.Sprintf("headers[%d].%s", i, part), fmt.Sprintf("records[0].headers[%d].%s", i, part))
		}
	}
}

// data builds a DATA frame from the user's words. Its body is given as raw bytes, as a nested frame (in a SCHEDULE
// record), as the fields of a control record, or as messages. The sizes, the record count and the checksum are computed
// unless they were given, which allows building damaged frames.
func (b *builder) data() []byte {
	op, err := ParseValue("control", cmp.Or(b.fields["prelude.opcode"], "0"), b.now)
	if err != nil {
		b.fail("prelude.opcode", "%v", err)
	}
	body := BodyOf(protocol.ControlOpcode(op))
	if body == nil {
		b.shortNames()
	}
	key := b.bytes("key")
	payload := b.prelude()
	layout := protocol.Layout(payload[0] & 0x0F)
	records := 0
	switch {
	case b.named("compressed"):
		payload = append(payload, b.bytes("compressed")...)
	case b.named("frame"):
		payload = append(payload, b.inner()...)
	// The body is raw bytes if it is given so, or if the frame is opaque or a control record of unknown layout.
	case b.named("body") || op != 0 && body == nil || body == nil && layout == protocol.LayoutOpaque:
		payload = append(payload, b.bytes("body")...)
	case body != nil:
		payload = b.message(payload, body.Fields, "")
	default:
		records = b.count("records")
		for i := range records {
			payload = b.record(payload, fmt.Sprintf("records[%d].", i), layout)
		}
	}
	// Append the tail without its last field, the checksum, which takes 8 bytes.
	for _, f := range TailFields[:len(TailFields)-1] {
		payload = b.number(payload, "tail."+f.Name, f.Size, f.Means, 0)
	}
	out := b.header(nil, protocol.MagicData, nil, uint64(len(key)), uint64(len(payload)+8), uint64(records))
	out = append(append(out, key...), payload...)
	// The checksum is computed over a frame that already has room for it.
	out = append(out, 0, 0, 0, 0, 0, 0, 0, 0)
	return b.number(out[:len(out)-8], "tail.check", 8, "hex", protocol.Frame(out).Sum())
}

// inner builds the DATA frame inside a SCHEDULE record, from the fields with the prefix "frame.".
func (b *builder) inner() []byte {
	d := &builder{fields: map[string]string{}, used: map[string]bool{}, kind: "frame", now: b.now}
	for name, v := range b.fields {
		if at, ok := strings.CutPrefix(name, "frame."); ok {
			b.used[name] = true
			// Frames nest only once, so deeper fields are dropped.
			if !strings.HasPrefix(at, "frame.") {
				d.fields[at] = v
			}
		}
	}
	frame := d.data()
	if err := errors.Join(d.err, d.unused()); err != nil {
		b.fail("frame", "%v", err)
	}
	return frame
}

// prelude builds the prelude. Unless the flags were given, they announce exactly the optional fields that were.
func (b *builder) prelude() (dst []byte) {
	flags := uint64(0)
	for _, f := range PreludeFields {
		if f.Flag != 0 && b.named("prelude."+f.Name) {
			flags |= uint64(f.Flag)
		}
	}
	for _, f := range PreludeFields {
		switch {
		case f.Name == "flags":
			dst = b.number(dst, "prelude.flags", f.Size, f.Means, flags)
			flags = uint64(dst[len(dst)-1])
		case uint64(f.Flag)&flags == uint64(f.Flag):
			dst = b.number(dst, "prelude."+f.Name, f.Size, f.Means, 0)
		}
	}
	return dst
}

// record appends one record. A record for which no key was given has none, which differs from an empty key.
func (b *builder) record(dst []byte, prefix string, layout protocol.Layout) []byte {
	key, value := b.bytes(prefix+"key"), b.bytes(prefix+"value")
	var headers []byte
	for i := range b.count(prefix + "headers") {
		at := fmt.Sprintf("%sheaders[%d].", prefix, i)
		n, v := b.bytes(at+"name"), b.bytes(at+"value")
		headers = b.number(headers, at+"nameLen", 1, "", uint64(len(n)))
		headers = b.number(headers, at+"valueLen", 2, "", uint64(len(v)))
		headers = append(append(headers, n...), v...)
	}
	if layout == protocol.LayoutSparse {
		dst = b.number(dst, prefix+"relOffset", 4, "", 0)
	}
	sizes := []uint64{uint64(len(key)), uint64(len(headers)), uint64(len(value))}
	if !b.named(prefix + "key") {
		sizes[0] = protocol.NoKeyLen
	}
	for i, f := range RecordFields {
		dst = b.number(dst, prefix+f.Name, f.Size, f.Means, sizes[i])
	}
	return append(append(append(dst, key...), headers...), value...)
}

// Source returns the words from which Build reproduces a complete frame. Frames that the tables do not cover become
// raw bytes.
func Source(frame []byte) []string {
	words := sourceWords(frame)
	if again, err := Build(words, time.Time{}); err == nil && slices.Equal(again, frame) {
		return words
	}
	return []string{"raw", fmt.Sprintf("hex:%x", frame)}
}

// sourceWords turns the parts of a frame into words for Build. It omits what Build computes and most zeros, but keeps a
// zero where Build would use a default, or needs the word to know that a list item or prelude field exists.
func sourceWords(frame []byte) []string {
	if len(frame) < protocol.HeaderSize {
		return []string{"raw"}
	}
	h := protocol.HeaderOf(frame)
	m := h.Magic()
	words := []string{m.String()}
	message := payloadOf(h)
	if m == protocol.MagicRequest && h.Opcode().Spec() != nil {
		words[0] = h.Opcode().String()
	}
	for p := range Explain(frame, -1) {
		name := p.Name
		switch {
		case p.Wrong || len(p.Bytes) == 0:
			continue
		case p.Pos < protocol.HeaderSize && message != nil && hasField(message.Fields, name):
			// The message has a field of the same name, so Build needs the prefix.
			name = "header." + name
		}
		if !p.Number {
			words = append(words, name+"="+sourceBytes(p.Bytes))
			continue
		}
		// A text is empty although it has a default, so it must be written as empty.
		if p.Num == 0 && len(p.Bytes) == 2 && defaults[words[0]+"."+strings.TrimSuffix(name, ".size")] != "" {
			words = append(words, strings.TrimSuffix(name, ".size")+"=") // empty, and not the default
		} else if word := absent(p); word != "" {
			words = append(words, word)
		} else if derived(p) && m != protocol.MagicProduce || name == "opcode" && m == protocol.MagicRequest && words[0] != m.String() {
			// Omit what Build computes, and a request's opcode if the first word already names it.
			continue
		} else if p.Num != 0 || defaults[words[0]+"."+name] != "" || defaults[name] != "" || strings.Contains(name, "[") || strings.HasPrefix(name, "prelude.") {
			// Write a number unless it is a zero that Build would assume anyway.
			words = append(words, name+"="+sourceNumber(p))
		}
	}
	// Without this word, Build would encode the message with all fields at their defaults.
	if message != nil && h.PayloadSize() == 0 {
		words = append(words, "payload=")
	}
	return words
}

// absent helps Source with values that have no bytes: an empty key, value or header name, or a tombstone. Explain
// yields no part for such a value, only its length. If p is such a length, absent returns the word with which Build
// recreates the value, and otherwise "".
func absent(p Part) string {
	for _, c := range []struct {
		suffix, field string
		num           uint64
	}{{"].keyLen", "].key=", 0}, {"].valueLen", "].value=", 0}, {"].nameLen", "].name=", 0}, {"].valueLen", "].valueLen=tombstone", protocol.TombstoneLen}} {
		if at, ok := strings.CutSuffix(p.Name, c.suffix); ok && p.Num == c.num {
			return at + c.field
		}
	}
	return ""
}

// derived reports whether a field is one that Build computes by itself, such as a size, a count or the checksum. Source
// leaves those fields out of its words.
func derived(p Part) bool {
	for _, suffix := range []string{
		"magic", "keySize", "payloadSize", "keyLen", "headersLen", "valueLen", "nameLen", "tail.check", "prelude.flags",
	} {
		if strings.HasSuffix(p.Name, suffix) {
			return true
		}
	}
	// A message may have a field of its own with one of these names, which only its width tells apart.
	isStringSize := strings.HasSuffix(p.Name, ".size") && len(p.Bytes) == 2
	isListCount := strings.HasSuffix(p.Name, ".count") && len(p.Bytes) == 4
	return isStringSize || isListCount
}

// sourceNumber formats a numeric field for Source: by its name if exactly this value has one, and otherwise in decimal.
// Times and sets of flags are always numbers.
func sourceNumber(p Part) string {
	if p.Set != "time" {
		for _, n := range valuesOf(p.Set) {
			if n.value == p.Num && !n.bit {
				return n.name
			}
		}
	}
	return strconv.FormatUint(p.Num, 10)
}

// sourceBytes formats bytes for Source in a form that ParseBytes reads: as a quoted string if all are printable ASCII,
// and otherwise in hexadecimal.
func sourceBytes(b []byte) string {
	for _, c := range b {
		if c < 0x20 || c > 0x7E {
			return fmt.Sprintf("hex:%x", b)
		}
	}
	return strconv.Quote(string(b))
}
