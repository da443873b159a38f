package nc

import (
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
)

// names identifies the resources of a run, which are private to it.
type names struct {
	topic, other, group, subscription, user string
}

// asItIs labels an unmodified frame.
const asItIs = "as it is"

// base is a client frame or run from which mutations are derived.
type base struct {
	name   string
	before [][]string // setup frames that create what it refers to
	header []byte     // of a run, before each variant of frame
	frame  []byte
	only   bool // not mutated, because it is already invalid
	legacy bool // of the legacy protocol, whose bytes the tables do not name
}

// bases builds the valid frames from which all cases are derived: a request for each opcode, each legacy handshake, and
// a frame of each class. Every request that needs a greeting is also listed once without HELLO before it, which the
// broker must refuse.
//
// Errors: a message cannot be built, which is a bug in this package.
func bases(n names) (list []base, err error) {
	for i := range protocol.Opcodes {
		b, err := request(&protocol.Opcodes[i], n)
		if err != nil {
			return nil, err
		}
		list = append(list, b)
		if o := protocol.Opcodes[i].Opcode; o != protocol.OpHello && o != protocol.OpAuth {
			list = append(list, base{name: b.name + " before HELLO", frame: b.frame, only: true})
		}
	}
	for kind := protocol.LegacyProduce; kind <= protocol.LegacyCommit; kind++ {
		h := protocol.LegacyHello{Kind: kind, Group: n.group, Topic: n.topic}
		list = append(list, base{name: "LEGACY", frame: h.AppendTo(nil), legacy: true})
	}
	for _, c := range protocol.Classes {
		words := []string{c.Name}
		switch c.Magic {
		case protocol.MagicRequest:
			words = append(words, "opcode=0x7777")
		case protocol.MagicResponse:
			words = append(words, "opcode=OPEN", "handle=1")
		case protocol.MagicDeliver:
			words = append(words, "leases[0].lease=1", "flags=leases")
		case protocol.MagicData:
			words = append(words, "records[0].key=k", "records[0].value=v")
		}
		if c.Magic == protocol.MagicProduce {
			runs, err := produceRequest(n)
			if err != nil {
				return nil, err
			}
			list = append(list, runs...)
			continue
		}
		f, err := annotate.Build(words, zero)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", c.Name, err)
		}
		list = append(list, base{name: c.Name, before: n.before(c.Name), frame: f})
	}
	return list, nil
}

// produceRequest builds the valid publishes that are mutated. A publish is a PRODUCE header followed by DATA frames, together
// called a run, so each example gives two bases: its header, and its frame behind that header. Between them, the
// examples use every optional field of a frame.
func produceRequest(n names) (list []base, err error) {
	for _, words := range [][]string{
		{"PRODUCE", "handle=1", "key=k", "value=v"},
		{"PRODUCE", "handle=1", "value=v", "headers[0].name=h", "headers[0].value=v", "records[1].value=w", "lane=high", "expireAt=+1h"},
		{"PRODUCE", "handle=1", "value=v", "deliverAt=+1h"},
		{"PRODUCE", "handle=1", "value=v", "producerID=1", "producerEpoch=0", "firstSequence=0"},
		{"PRODUCE", "handle=1", "prelude.layout=opaque", "body=opaque", "recordCount=1"},
		{"PRODUCE", "handle=1", "prelude.opcode=LEASE", "holder=h", "grants[0].grant.lease=1"},
		{"PRODUCE", "handle=1", "prelude.layout=0x10", "compressed=hex:0102", "recordCount=1"},
	} {
		b, err := annotate.Build(words, now())
		if err != nil {
			return nil, fmt.Errorf("%v: %w", words, err)
		}
		list = append(list, base{name: "PRODUCE", before: n.before("PRODUCE"), frame: b[:protocol.HeaderSize]},
			base{name: "PRODUCE " + strings.Join(words[2:], " "), before: n.before("PRODUCE"), header: b[:protocol.HeaderSize], frame: b[protocol.HeaderSize:]})
	}
	return list, nil
}

// request builds a valid request for an opcode from the protocol's tables. Its key and fields name the topic, group or
// user of this run, so that the broker gets far into handling it.
func request(o *protocol.OpcodeSpec, n names) (base, error) {
	words := []string{o.Name, "correlation=7"}
	b := base{name: o.Name, before: n.before(o.Name)}
	first, _, _ := strings.Cut(o.Args, ",")
	switch {
	case strings.HasPrefix(first, "key topic"):
		words = append(words, "key="+n.topicOf(o.Name))
	case strings.HasPrefix(first, "key group"):
		words = append(words, "key="+n.group)
	case strings.HasPrefix(first, "key "):
		words = append(words, "key="+n.user)
	case strings.HasPrefix(first, "handle"):
		words = append(words, "handle=1")
	}
	if m := annotate.ArgsOf(o.Opcode); m != nil {
		words = append(words, fill(m.Fields, "", o.Name, n)...)
	}
	var err error
	b.frame, err = annotate.Build(words, now())
	if err != nil {
		return b, fmt.Errorf("%v: %w", words, err)
	}
	return b, nil
}

// topicOf returns the topic that a request names. Requests that remove a topic or change its settings do not get the
// topic of the well-behaved client: a retention of 1 ms would remove that client's message before it is read.
func (n names) topicOf(op string) string {
	if op == "TOPIC_DELETE" || op == "TOPIC_CREATE" || op == "TOPIC_ALTER" {
		return n.other
	}
	return n.topic
}

// before returns the setup requests that create the handle, member or subscription that a frame needs.
func (n names) before(op string) [][]string {
	if op == "HELLO" {
		return nil
	}
	open, list := []string{"OPEN", "key=" + n.topic}, [][]string{{"HELLO"}}
	switch op {
	case "TOPIC_ALTER":
		return append(list, []string{"OPEN", "key=" + n.other})
	case "SETTLE":
		return append(list, open, []string{"QUEUE_SUBSCRIBE", "handle=1", "consumer=5", "subscriptionspec.name=" + n.subscription, "flags=noCreate"})
	case "UNSUBSCRIBE", "CREDIT":
		return append(list, open, []string{"SUBSCRIBE", "handle=1"})
	case "GROUP_HEARTBEAT", "GROUP_RELEASED", "GROUP_LEAVE", "GROUP_SUBSCRIBE":
		return append(list, open, []string{"GROUP_JOIN", "key=" + n.group, "member=5", "topics[0].topic=" + n.topic})
	}
	return append(list, open)
}

// sensible has values for the fields in which 0 would be rejected before the rest of the request is processed.
var sensible = map[string]string{
	"HELLO.minVersion": "1", "HELLO.maxVersion": "1",
	"SCHEDULE_CANCEL.index": "1", "SCHEDULE_FIRE_NOW.index": "1", "SCHEDULE_MOVE.index": "1", "TRACE.kind": "key",
	"subscription": "1", "consumer": "5", "member": "5", "credit": "10", "hasTo": "true", "SCHEDULE_MOVE.due": "+1h",
	"SETTLE.items[0].lease": "1", "SETTLE.items[0].records": "1", "TOPIC_CREATE.items[0].id": "partitions", "TOPIC_ALTER.items[0].id": "retention",
	"items[0].value": "1", "settings.items[0].id": "max_attempts", "settings.items[0].value": "3",
}

// fill returns the FIELD=VALUE words for all fields of a request op, descending into nested messages and giving each
// list one item. Texts name this run's resources. A number is 0, unless the table sensible has a value for it, where
// the longest matching key wins.
func fill(fields []annotate.MessageField, prefix, op string, n names) (words []string) {
	for _, f := range fields {
		name := prefix + f.Name
		switch f.Type {
		case "str":
			words = append(words, name+"="+n.text(op, f.Name))
		case "list":
			words = append(words, fill(f.Items, name+"[0].", op, n)...)
		case "u8", "u16", "u32", "u64":
			value, longest := "0", 0
			for key, v := range sensible {
				if len(key) > longest && (key == op+"."+name || key == name || strings.HasSuffix(name, "."+key)) {
					value, longest = v, len(key)
				}
			}
			words = append(words, name+"="+value)
		default:
			if m := annotate.MessageByName(f.Type); m != nil {
				words = append(words, fill(m.Fields, name+".", op, n)...)
			}
		}
	}
	return words
}

// text returns a value for the text field of the request op that the broker will accept, such as the run's own topic or
// queue. Requests that create or delete a queue get another name, so that the queue which other cases use stays.
func (n names) text(op, field string) string {
	switch strings.ToLower(field) {
	case "topic", "pattern":
		return n.topic
	case "group":
		return n.group
	case "name":
		if strings.HasPrefix(op, "RULE_") {
			return n.user
		}
		if op == "SUBSCRIPTION_CREATE" || op == "SUBSCRIPTION_DELETE" {
			return n.subscription + "2"
		}
		return n.subscription
	case "deadletter":
		return "-"
	case "after", "instance", "reason", "value":
		return ""
	}
	return "x"
}

// variants yields the frame unchanged and then, unless it is invalid already, each of its mutations. A mutated DATA
// frame gets the PRODUCE header before it, whose byte count is corrected, so that the frame has the only defect.
func (b *base) variants(yield func(annotate.Malformed) bool) {
	if !yield(annotate.Malformed{Field: "frame", What: asItIs, Bytes: slices.Concat(b.header, b.frame), Must: b.only}) || b.only {
		return
	}
	if b.legacy {
		bytewise(b.frame, yield)
		return
	}
	for m := range annotate.Malform(b.frame) {
		if b.header != nil {
			h := slices.Clone(b.header)
			protocol.HeaderOf(h).SetRecordCount(uint32(len(m.Bytes)))
			m.Bytes = append(h, m.Bytes...)
			if len(m.Bytes) == protocol.HeaderSize {
				// A run without any bytes is invalid, so the broker must refuse it.
				m.Must = true
			}
		}
		if !yield(m) {
			return
		}
	}
}

// bytewise yields the mutations of a frame whose fields are unknown, as in the legacy protocol: the frame truncated at
// each byte, and each byte replaced by several extreme values.
func bytewise(frame []byte, yield func(annotate.Malformed) bool) {
	for at := range frame {
		if !yield(annotate.Malformed{Field: "frame", What: fmt.Sprintf("truncated to %d of %d bytes", at, len(frame)), Bytes: slices.Clone(frame[:at])}) {
			return
		}
		for _, v := range []byte{0x00, 0x01, 0x7F, 0x80, 0xFF} {
			b := slices.Clone(frame)
			b[at] = v
			if !yield(annotate.Malformed{Field: "frame", What: fmt.Sprintf("byte %d is 0x%02x", at, v), Bytes: b}) {
				return
			}
		}
	}
}
