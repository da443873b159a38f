package annotate

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"testing"
	"text/template"

	"github.com/cespare/xxhash/v2"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/wiretest"
)

// TestProtocolDocumentIsCurrent compares docs/reference/protocol.md with what the tables and the template
// give; with -update, as go generate calls it, it writes the document.
func TestProtocolDocumentIsCurrent(t *testing.T) {
	wiretest.Golden(t, "../../docs/reference/protocol.md", protocolDocument(t))
}

func protocolDocument(t *testing.T) string {
	source, err := os.ReadFile("../testdata/protocol.md.tmpl")
	require.NoError(t, err)
	tmpl, err := template.New("protocol.md").Funcs(template.FuncMap{
		"drawHeader": func(m int) string { return drawClass(protocol.Magic(m).Spec()) },
		"classTable": classTable, "classes": classSections, "dataTable": dataTable, "valueTable": valueTable,
		"hexdump": hexLines, "worked": workedCheck, "controlTable": controlTable, "opcodeTable": opcodeTable,
		"messages": messageSections, "errorTable": errorTable, "limitTable": limitTable, "settingTable": settingTable, "keyTable": keyTable,
	}).Parse(string(source))
	require.NoError(t, err)
	var out bytes.Buffer
	require.NoError(t, tmpl.Execute(&out, map[string]any{
		"HeaderSize": protocol.HeaderSize, "TailSize": protocol.TailSize, "PreludeSize": protocol.PreludeSize, "StampedBytes": 16 + protocol.TailSize - 8,
		"Prelude": PreludeFields, "Record": RecordFields, "Tail": TailFields,
		"Plain": wiretest.Vector(t, "data-plain"), "Stamped": wiretest.Vector(t, "data-stamped"),
		"RequestMagic": fmt.Sprintf("0x%02x", uint8(protocol.MagicRequest)), "Unauthenticated": quantity(protocol.MaxFrameUnauthenticated, "bytes"),
		"MaxRun": quantity(protocol.MaxRun, "bytes"), "MaxName": protocol.MaxName, "MaxGroup": protocol.MaxGroup, "MaxRecords": grouped(protocol.MaxRecords), "MaxSettleItems": grouped(protocol.MaxSettleItems), "MaxSettleDetails": protocol.MaxSettleDetails,
		"RememberedBatches": protocol.RememberedBatches, "MaxProducers": quantity(protocol.MaxProducers, "producers"),
	}))
	return out.String()
}

// row writes a line of a table.
func row(s *strings.Builder, cells ...any) {
	for _, c := range cells {
		fmt.Fprintf(s, "| %v ", strings.ReplaceAll(fmt.Sprint(c), "|", "\\|"))
	}
	s.WriteString("|\n")
}

func table(rows func(s *strings.Builder)) string {
	var s strings.Builder
	rows(&s)
	return strings.TrimSuffix(s.String(), "\n")
}

func typeOf(size int) string { return fmt.Sprintf("u%d", 8*size) }

// drawClass draws the header of a class: positions above, names and types in boxes.
func drawClass(c *protocol.ClassSpec) string {
	var places, names, types strings.Builder
	for _, f := range c.Fields {
		typ := typeOf(f.Size)
		if f.Size > 8 {
			typ = fmt.Sprintf("%d bytes", f.Size)
		}
		width := max(len(f.Name), len(typ)) + 2
		fmt.Fprintf(&places, "%-*d", width+1, f.Pos)
		fmt.Fprintf(&names, "| %-*s", width-1, f.Name)
		fmt.Fprintf(&types, "| %-*s", width-1, typ)
	}
	return fmt.Sprintf("%s%d\n%s|%s\n%s|", places.String(), protocol.HeaderSize, names.String(), behind(c.Magic), types.String())
}

// behind is what the sizes of a class's header may announce.
func behind(m protocol.Magic) string {
	switch m {
	case protocol.MagicData, protocol.MagicRequest:
		return " key … | payload … |"
	case protocol.MagicResponse, protocol.MagicAck, protocol.MagicDeliver, protocol.MagicGoAway:
		return " payload … |"
	}
	return ""
}

func classTable() string {
	return table(func(s *strings.Builder) {
		for _, c := range protocol.Classes {
			name := fmt.Sprintf("[%s](#%s)", c.Name, strings.ToLower(c.Name))
			if c.Dir == protocol.Peers {
				continue
			}
			row(s, fmt.Sprintf("0x%02X", uint8(c.Magic)), name, c.Dir, c.Body)
		}
	})
}

// classSections draws each class with its fields and the flags that they are made of.
func classSections() string {
	var s strings.Builder
	for i := range protocol.Classes {
		c := &protocol.Classes[i]
		if c.Dir == protocol.Peers {
			continue
		}
		fmt.Fprintf(&s, "\n### %s\n\nMagic 0x%02X, %s. After the header: %s.\n\n```\n%s\n```\n\n| bytes | field | type | meaning |\n|---|---|---|---|\n",
			c.Name, uint8(c.Magic), strings.Replace(string(c.Dir), "both", "both ways", 1), c.Body, drawClass(c))
		for _, f := range c.Fields {
			if f.Name == "payloadSize" && behind(c.Magic) == "" || f.Name == "keySize" && !strings.Contains(behind(c.Magic), "key") {
				f.Text = "0"
			}
			typ := typeOf(f.Size)
			if f.Size > 8 {
				typ = "bytes"
			}
			row(&s, place(f.Pos, f.Size), "`"+f.Name+"`", typ, f.Text)
		}
		for _, set := range map[protocol.Magic][]string{protocol.MagicDeliver: {"deliver flags"}, protocol.MagicProduce: {"level"}, protocol.MagicRequest: {"create flags", "alter flags", "delete flags", "cancel flags", "purge flags", "describe flags", "cleanup flags", "offsets flags", "commit flags", "subscription create flags", "cron flags", "groups flags"}, protocol.MagicAck: {"ack flags"}, protocol.MagicCredit: {"credit flags"}}[c.Magic] {
			s.WriteString("\n" + valueTable(set) + "\n")
		}
	}
	return s.String()
}

func place(pos, size int) string {
	if size == 1 {
		return fmt.Sprint(pos)
	}
	return fmt.Sprintf("%d–%d", pos, pos+size-1)
}

func dataTable(fields []DataField) string {
	return table(func(s *strings.Builder) {
		announced := fields[len(fields)-1].Flag != 0 // as in the prelude
		if announced {
			s.WriteString("| field | type | announced by | meaning |\n|---|---|---|---|\n")
		} else {
			s.WriteString("| field | type | meaning |\n|---|---|---|\n")
		}
		for _, f := range fields {
			by := "always there"
			for _, v := range Values {
				if v.Set == "prelude flags" && f.Flag != 0 && v.Value == uint64(f.Flag) {
					by = "flag " + v.Name
				}
			}
			if announced {
				row(s, "`"+f.Name+"`", typeOf(f.Size), by, f.Text)
			} else {
				row(s, "`"+f.Name+"`", typeOf(f.Size), f.Text)
			}
		}
	})
}

// captions say what a set of values is of.
var captions = map[string]string{"deliver flags": "Bits of `flags`", "create flags": "Bits of `flags` of TOPIC_CREATE", "groups flags": "Bits of `flags` of GROUP_LIST and GROUP_DESCRIBE", "cron flags": "Bits of `flags` of CRON_PUT, CRON_LIST and CRON_PAUSE", "delete flags": "Bits of `flags` of TOPIC_DELETE", "cancel flags": "Bits of `flags` of SCHEDULE_CANCEL", "purge flags": "Bits of `flags` of SUBSCRIPTION_PURGE", "describe flags": "Bits of `flags` of TOPIC_DESCRIBE", "commit flags": "Bits of `flags` of COMMIT", "offsets flags": "Bits of `flags` of OFFSETS", "cleanup flags": "Bits of `flags` of TOPIC_COMPACT, TOPIC_TRIM and BACKLOG_FILTER", "cleanup state": "Values of `state`",
	"alter flags":               "Bits of `flags` of TOPIC_ALTER",
	"subscription create flags": "Bits of `flags` of SUBSCRIPTION_CREATE; other opcodes have none", "ack flags": "Bits of `flags`", "level": "Levels",
	"layout": "Layouts", "prelude flags": "Bits of `flags`", "stamp flags": "Bits of `stampFlags`", "position kind": "Kinds of position",
	"subscribe flags": "Bits of `flags`", "open flags": "Bits of `flags`", "features": "Bits of `features`", "partition state": "Values of `state`",
	"lane": "Values of `lane`", "queue flags": "Bits of `flags`", "schedule flags": "Bits of `flags`", "subscription kind": "Kinds of queue", "settle verb": "Values of `verb`",
	"settled verb": "Values of `verb`", "message state": "Values of `state`", "subscription action": "Values of `action`", "trace kind": "Values of `kind`", "trace event": "Kinds of event",
	"credit flags": "Credit flags", "pool flags": "Bits of `poolFlags`", "held by": "Values of `by`", "join flags": "Bits of `flags`", "seek flags": "Bits of `flags`",
	"group phase": "Phases", "conn state": "Values of `state`", "drain state": "Values of `state`", "user put": "Bits of `what`", "roles": "Bits of `roles`",
	"right": "Values of `right`", "rights": "Bits of `rights`", "subject": "Values of `subject`", "resource": "Values of `resource`", "match": "Values of `match`"}

func TestEverySetOfValuesHasATable(t *testing.T) {
	for _, v := range Values {
		if v.Set != "bool" && !strings.HasPrefix(v.Set, "legacy") { // explained in prose
			require.NotEmpty(t, captions[v.Set], "docs/reference/protocol.md has no table of %q", v.Set)
		}
	}
}

func valueTable(set string) string {
	return table(func(s *strings.Builder) {
		fmt.Fprintf(s, "%s:\n\n| value | name | meaning |\n|---|---|---|\n", captions[set])
		for _, v := range Values {
			if v.Set != set {
				continue
			}
			value := fmt.Sprint(v.Value)
			if v.Bit {
				value = fmt.Sprintf("0x%02x", v.Value)
			}
			row(s, value, "`"+v.Name+"`", v.Text)
		}
	})
}

func hexLines(b []byte) string {
	return table(func(s *strings.Builder) {
		for pos := 0; pos < len(b); pos += 16 {
			line := b[pos:min(pos+16, len(b))]
			fmt.Fprintf(s, "%04x  %-48s%s\n", pos, strings.TrimSpace(hexText(line[:min(8, len(line))])+" "+hexText(line[min(8, len(line)):])), printableBytes(line))
		}
	})
}

func printableBytes(b []byte) string {
	text := bytes.Clone(b)
	for i, c := range text {
		if c < 0x20 || c > 0x7E {
			text[i] = '.'
		}
	}
	return string(text)
}

// workedCheck computes a frame's check in the steps of the formula.
func workedCheck(b []byte) string {
	n := len(b)
	body, stamped := b[17:n-protocol.TailSize], append(bytes.Clone(b[1:17]), b[n-protocol.TailSize:n-8]...)
	return table(func(s *strings.Builder) {
		s.WriteString("| step | bytes | xxh64 |\n|---|---|---|\n")
		row(s, fmt.Sprintf("`frame[17:%d]`, %d bytes", n-protocol.TailSize, len(body)), fmt.Sprintf("`%x`", body), fmt.Sprintf("`%016x`", xxhash.Sum64(body)))
		row(s, fmt.Sprintf("`frame[1:17] ∥ frame[%d:%d]`, %d bytes", n-protocol.TailSize, n-8, len(stamped)), fmt.Sprintf("`%x`", stamped), fmt.Sprintf("`%016x`", xxhash.Sum64(stamped)))
		row(s, "XOR: the check", "", fmt.Sprintf("`%016x`", xxhash.Sum64(body)^xxhash.Sum64(stamped)))
	})
}

func controlTable() string {
	return table(func(s *strings.Builder) {
		for _, c := range protocol.Controls {
			switch {
			case c.Opcode == protocol.ControlNone:
			case c.Since == 0:
				row(s, uint16(c.Opcode), "`"+c.Name+"`", c.Text+" (reserved for a later version)")
			case c.Body != "":
				row(s, uint16(c.Opcode), "`"+c.Name+"`", c.Text+"; body: "+linked(c.Body))
			default:
				row(s, uint16(c.Opcode), "`"+c.Name+"`", c.Text)
			}
		}
	})
}

func opcodeTable(served bool) string {
	return table(func(s *strings.Builder) {
		for _, o := range protocol.Opcodes {
			if o.Since > 0 != served {
				continue
			}
			cells := []any{fmt.Sprintf("0x%02x", uint16(o.Opcode)), "`" + o.Name + "`", o.Right}
			if served {
				cells = append(cells, linked(o.Args), linked(o.Result))
			}
			row(s, cells...)
		}
	})
}

// linked makes the names of messages in a text links to their sections.
func linked(text string) string {
	if text == "" {
		return "–"
	}
	if m := messageIn(text); m != nil {
		return strings.Replace(text, m.Name, fmt.Sprintf("[%s](#%s)", m.Name, strings.ToLower(m.Name)), 1)
	}
	return text
}

// messageSections writes each message with its fields. A set of values follows the first
// message that uses it.
func messageSections() string {
	var s strings.Builder
	seen := map[string]bool{"position kind": true, "level": true, "bool": true, "stop": true, "lane": true}
	for i := range Messages {
		m := &Messages[i]
		fmt.Fprintf(&s, "\n### %s\n\n%s%s.\n\n```\n%s\n```\n\n| field | type | meaning |\n|---|---|---|\n", m.Name, strings.ToUpper(m.Text[:1]), m.Text[1:], m.Layout())
		for _, set := range fieldRows(&s, m.Fields, "") {
			if !seen[set] {
				seen[set] = true
				s.WriteString("\n" + valueTable(set) + "\n")
			}
		}
	}
	return s.String()
}

// pointers are what a field's set of values says where it has no table of its own.
var pointers = map[string]string{"code": "a [code](#errors)", "setting": "a [setting](#topic-settings)", "level": "a [level](#produce)",
	"position kind": "[kind](#positions)", "time": "ns since 1970", "bool": "1 = yes, 0 = no", "open flags": "bits, below", "subscribe flags": "bits, below",
	"partition state": "values below", "cleanup state": "values below", "queue flags": "bits, below", "schedule flags": "bits, below", "lane": "a [priority](#priorities)",
	"subscription kind": "[kind](#subscriptionspec)", "settle verb": "values below", "settled verb": "values below", "message state": "a [state](#peek)",
	"subscription action": "values below", "trace kind": "values below", "trace event": "values below"}

// fieldRows writes the rows of a message's fields and returns the sets of values that they use
// and Values has.
func fieldRows(s *strings.Builder, fields []MessageField, prefix string) (sets []string) {
	for _, f := range fields {
		texts, typ := []string{}, f.Type
		for _, text := range []string{f.Text, pointers[f.Means]} {
			if text != "" && !strings.Contains(strings.Join(texts, ""), text) {
				texts = append(texts, text)
			}
		}
		switch typ {
		case "list":
			row(s, "`"+prefix+"count`", "u32", strings.Join(append([]string{"number of `" + f.Name + "`"}, texts...), "; "))
			sets = append(sets, fieldRows(s, f.Items, prefix+f.Name+"[].")...)
			continue
		case "position", "settings", "subscriptionspec", "queuecounts", "grant", "subscriptioninfo":
			typ = fmt.Sprintf("[%s](#%s)", typ, typ)
		}
		if captions[f.Means] != "" {
			sets = append(sets, f.Means)
		}
		row(s, "`"+prefix+f.Name+"`", typ, strings.Join(texts, "; "))
	}
	return sets
}

func errorTable() string {
	return table(func(s *strings.Builder) {
		for _, e := range protocol.Errors {
			retry := ""
			if e.Retriable {
				retry = "yes"
			}
			row(s, uint16(e.Code), "`"+e.Name+"`", retry, e.Text)
		}
	})
}

func limitTable() string {
	return table(func(s *strings.Builder) {
		for _, l := range protocol.Limits {
			value := quantity(l.Value, l.Unit)
			if l.Unit == "ms" {
				value = strings.Replace(value, grouped(l.Value), grouped(l.Value)+" ms", 1)
			}
			row(s, "`"+l.Name+"`", value, l.Reason)
		}
	})
}

func settingTable(subscription bool) string {
	rows := protocol.Settings
	if subscription {
		rows = protocol.QueueSettings
	}
	return table(func(s *strings.Builder) {
		for _, c := range rows {
			text := c.Text
			if c.Zero != "" && c.Unit != "level" {
				text += "; 0 = " + c.Zero
			}
			show := func(v uint64) string {
				switch c.Unit {
				case "level":
					return protocol.Level(v).String()
				case "cleanup":
					return protocol.Cleanup(v).String()
				}
				return quantity(v, c.Unit)
			}
			row(s, uint16(c.ID), "`"+c.Name+"`", c.Unit, show(c.Default), show(c.Min), show(c.Max), text)
		}
	})
}

func keyTable() string {
	return table(func(s *strings.Builder) {
		for _, key := range []string{"a", "order-1", "order-2", "ключ"} {
			row(s, "`"+key+"`", fmt.Sprintf("`%016x`", xxhash.Sum64String(key)), protocol.PartitionOf([]byte(key), 4), protocol.PartitionOf([]byte(key), 7))
		}
	})
}

// quantity writes bytes in the largest binary unit that divides them, and other numbers in
// groups of three.
func quantity(v uint64, unit string) string {
	const day = 24 * 3600 * 1000
	switch {
	case v == 1<<53:
		return "2^53"
	case unit == "ms" && v > 0 && v%day == 0:
		return fmt.Sprintf("%s (%d d)", grouped(v), v/day)
	case unit != "bytes" || v == 0:
		return grouped(v)
	}
	for _, u := range []struct {
		name  string
		shift uint
	}{{"EiB", 60}, {"GiB", 30}, {"MiB", 20}, {"KiB", 10}} {
		if v >= 1<<u.shift && v%(1<<u.shift) == 0 {
			return grouped(v>>u.shift) + " " + u.name
		}
	}
	return grouped(v) + " bytes"
}

func grouped(v uint64) string {
	digits := fmt.Sprint(v)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

func TestLinksOfTheProtocolDocumentLead(t *testing.T) {
	text := protocolDocument(t)
	headings := map[string]bool{}
	for line := range strings.Lines(text) {
		if title, ok := strings.CutPrefix(strings.TrimLeft(line, "#"), " "); ok && strings.HasPrefix(line, "##") {
			headings[strings.ReplaceAll(strings.ToLower(strings.TrimSpace(title)), " ", "-")] = true
		}
	}
	links := strings.Split(text, "](#")[1:]
	require.NotEmpty(t, links)
	for _, link := range links {
		anchor, _, _ := strings.Cut(link, ")")
		require.True(t, headings[anchor], "#%s leads nowhere", anchor)
	}
}
