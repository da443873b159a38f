package annotate

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

// Topic is the description of one number or name, taken from the tables.
type Topic struct {
	Kind  string // code, opcode, class, control, message, setting, value, limit
	Name  string
	Value uint64
	Text  string     // one sentence
	Facts []Fact     // more, in order
	Rows  []FieldRow // fields, of frames and messages
}

// Fact is one named statement of a Topic.
type Fact struct{ Name, Text string }

// FieldRow is one field of a Topic.
type FieldRow struct{ Name, Type, Text string }

// About finds every table entry that matches a word: a name in any case, a decimal number (codes, opcodes, control
// records), or a hexadecimal one (opcodes and classes).
func About(word string) (found []Topic) {
	v, err := strconv.ParseUint(word, 0, 64)
	numbered, hex := err == nil, strings.HasPrefix(strings.ToLower(word), "0x")
	// is reports whether the word names an entry. A hexadecimal number matches only in the tables that are written in hex
	// (inHex).
	is := func(name string, value uint64, inHex bool) bool {
		return strings.EqualFold(name, word) || numbered && value == v && (inHex || !hex)
	}
	for i := range protocol.Errors {
		if s := &protocol.Errors[i]; is(s.Name, uint64(s.Code), false) {
			found = append(found, aboutCode(s))
		}
	}
	for i := range protocol.Opcodes {
		if s := &protocol.Opcodes[i]; is(s.Name, uint64(s.Opcode), true) {
			found = append(found, aboutOpcode(s))
		}
	}
	for i := range protocol.Classes {
		if s := &protocol.Classes[i]; strings.EqualFold(s.Name, word) || hex && uint64(s.Magic) == v {
			found = append(found, aboutClass(s))
		}
	}
	for i := range protocol.Controls {
		if s := &protocol.Controls[i]; is(s.Name, uint64(s.Opcode), false) {
			found = append(found, aboutControl(s))
		}
	}
	if is(filterField.Name, filterField.Value, true) {
		found = append(found, filterField)
	}
	if m := MessageByName(word); m != nil {
		found = append(found, Topic{Kind: "message", Name: m.Name, Text: m.Text, Facts: []Fact{{"layout", m.Layout()}}, Rows: messageRows(m.Fields, "")})
	}
	return append(found, aboutNames(word)...)
}

// aboutNames finds the entries that can be looked up only by name: settings, limits and the values of sets.
func aboutNames(word string) (found []Topic) {
	for kind, table := range map[string][]protocol.SettingSpec{"topic setting": protocol.Settings, "subscription setting": protocol.QueueSettings} {
		for _, s := range table {
			if strings.EqualFold(s.Name, word) {
				found = append(found, Topic{Kind: kind, Name: s.Name, Value: uint64(s.ID), Text: s.Text, Facts: []Fact{{"unit", s.Unit},
					{"default", decimal(s.Default)}, {"least", decimal(s.Min)}, {"most", decimal(s.Max)}, {"zero", s.Zero}}})
			}
		}
	}
	for _, l := range protocol.Limits {
		if strings.EqualFold(l.Name, word) {
			found = append(found, Topic{Kind: "limit", Name: l.Name, Value: l.Value, Text: l.Reason, Facts: []Fact{{"most", decimal(l.Value) + " " + l.Unit}}})
		}
	}
	for _, v := range Values {
		if strings.EqualFold(v.Name, word) && v.Set != "bool" {
			found = append(found, Topic{Kind: v.Set, Name: v.Name, Value: v.Value, Text: v.Text})
		}
	}
	return found
}

// aboutCode describes an error code, including what the fields of an error mean for that code.
func aboutCode(s *protocol.ErrorSpec) Topic {
	t := Topic{Kind: "code", Name: s.Name, Value: uint64(s.Code), Text: s.Text}
	again := "no: the same request will not succeed unchanged"
	if s.Retriable {
		again = "yes: the same request may succeed later"
	}
	t.Facts = append(t.Facts, Fact{"retriable", again})
	if s.Code == protocol.OK {
		return t
	}
	// The text of an error's field has parts such as "CODE_A, CODE_B: meaning". Collect those that name this code.
	for _, f := range MessageByName("Error").Fields {
		for part := range strings.SplitSeq(f.Text, ";") {
			if names, text, ok := strings.Cut(part, ":"); ok && hasWord(names, s.Name) {
				t.Facts = append(t.Facts, Fact{f.Name, strings.TrimSpace(text)})
			}
		}
	}
	return t
}

// hasWord reports whether name is in a list separated by commas or spaces.
func hasWord(list, name string) bool {
	for word := range strings.FieldsFuncSeq(list, func(r rune) bool { return r == ',' || r == ' ' }) {
		if word == name {
			return true
		}
	}
	return false
}

// aboutOpcode describes a request for a reader who looks up its opcode: its purpose, the right that it needs, and the
// fields of the request and of the response. An opcode whose number is only reserved has none of these.
func aboutOpcode(s *protocol.OpcodeSpec) Topic {
	t := Topic{Kind: "opcode", Name: s.Name, Value: uint64(s.Opcode), Text: "request with right " + s.Right.String()}
	if s.Since == 0 {
		t.Text = "reserved: answered UNSUPPORTED"
		return t
	}
	if m := ArgsOf(s.Opcode); m != nil {
		t.Text = m.Text
	}
	none := func(text string) string { return cmp.Or(text, "nothing") }
	t.Facts = []Fact{{"right", s.Right.String()}, {"since version", decimal(uint64(s.Since))}, {"request", none(s.Args)}, {"response", none(s.Result)}}
	for _, side := range []struct {
		name string
		m    *MessageSpec
	}{{"request", ArgsOf(s.Opcode)}, {"response", ResultOf(s.Opcode)}} {
		if side.m != nil {
			t.Rows = append(t.Rows, messageRows(side.m.Fields, side.name+".")...)
		}
	}
	return t
}

func aboutClass(s *protocol.ClassSpec) Topic {
	t := Topic{Kind: "class", Name: s.Name, Value: uint64(s.Magic), Text: "sent by " + string(s.Dir) + "; after the header: " + s.Body}
	if s.Dir == protocol.Peers {
		t.Text = "used between the nodes of a cluster, on listen.peer; clients neither send nor receive it"
	}
	for _, f := range s.Fields {
		t.Rows = append(t.Rows, FieldRow{f.Name, fmt.Sprintf("u%d", 8*f.Size), f.Text})
	}
	return t
}

func aboutControl(s *protocol.ControlSpec) Topic {
	t := Topic{Kind: "control record", Name: s.Name, Value: uint64(s.Opcode), Text: s.Text}
	if m := BodyOf(s.Opcode); m != nil {
		t.Rows = messageRows(m.Fields, "")
	}
	return t
}

// messageRows lists the fields of a message, including nested ones. A field with up to 16 named values lists them.
func messageRows(fields []MessageField, prefix string) (rows []FieldRow) {
	for _, f := range fields {
		text := f.Text
		if f.Means != "" && f.Means != "time" && len(valuesOf(f.Means)) <= 16 && len(valuesOf(f.Means)) > 0 {
			text = strings.TrimPrefix(text+"; "+strings.Join(namesOf(f.Means), ", "), "; ")
		}
		rows = append(rows, FieldRow{prefix + f.Name, f.Type, text})
		if f.Type == "list" {
			rows = append(rows, messageRows(f.Items, prefix+f.Name+"[].")...)
		} else if m := MessageByName(f.Type); m != nil {
			rows = append(rows, messageRows(m.Fields, prefix+f.Name+".")...)
		}
	}
	return rows
}

// Names lists the words that About knows, for suggestions.
func Names() (names []string) {
	for _, set := range []string{"code", "opcode", "magic", "control", "setting"} {
		names = append(names, namesOf(set)...)
	}
	for i := range Messages {
		names = append(names, Messages[i].Name)
	}
	for i := range protocol.Limits {
		names = append(names, protocol.Limits[i].Name)
	}
	return names
}
