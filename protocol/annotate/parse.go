package annotate

import (
	"encoding/hex"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

// ParseValue parses a value of a set: a name (durable, OPEN, UNKNOWN_TOPIC), bits joined by +, a decimal or
// hexadecimal (0x) number, or max for all ones. A time may also be RFC 3339, or a signed duration from now (+10s,
// -1h). It accepts the output of ValueText.
//
// Errors: any other text.
func ParseValue(set, text string, now time.Time) (uint64, error) {
	word, _, _ := strings.Cut(text, " ")
	// ValueText writes "name (number)", and the number in parentheses is the value.
	if n := len(text); n > 1 && text[n-1] == ')' && strings.Contains(text, " (") {
		return ParseValue(set, text[strings.LastIndexByte(text, '(')+1:n-1], now)
	}
	if v, err := strconv.ParseUint(word, 0, 64); err == nil {
		return v, nil
	}
	if word == "max" {
		return math.MaxUint64, nil
	}
	if set == "time" {
		if v, err := parseTime(text, now); err == nil || !strings.HasSuffix(word, "Z") {
			return v, err
		}
		// The text may be a complete time with a remark after it, so try its first word alone.
		return parseTime(word, now)
	}
	// What remains is one name, or the names of several bits joined by +.
	var v uint64
	for part := range strings.SplitSeq(text, "+") {
		one, bit, ok := namedValue(set, strings.TrimSpace(part))
		if !ok || !bit && strings.Contains(text, "+") {
			return 0, fmt.Errorf("%q is neither a number nor one of %s", text, strings.Join(namesOf(set), ", "))
		}
		v |= one
	}
	return v, nil
}

// parseTime parses a time, or a signed duration from now, into ns since 1970. An earlier time gives 0.
func parseTime(text string, now time.Time) (uint64, error) {
	if text != "" && (text[0] == '+' || text[0] == '-') {
		d, err := protocol.ParseDuration(text[1:])
		if err != nil {
			return 0, err
		}
		if text[0] == '-' {
			d = -d
		}
		return uint64(max(0, now.Add(d).UnixNano())), nil
	}
	t, err := parse.Time(text)
	if err != nil {
		return 0, fmt.Errorf("%q is not a time: use ns since 1970, 2026-11-30T10:00:00Z, or +10s from now", text)
	}
	return uint64(max(0, t.UnixNano())), nil
}

// named is a value with its name.
type named struct {
	name  string
	value uint64
	bit   bool
}

// valuesOf lists the named values of a set, whichever table has them.
func valuesOf(set string) (list []named) {
	switch set {
	case "opcode":
		for _, s := range protocol.Opcodes {
			list = append(list, named{s.Name, uint64(s.Opcode), false})
		}
	case "code":
		for _, s := range protocol.Errors {
			list = append(list, named{s.Name, uint64(s.Code), false})
		}
	case "control":
		for _, s := range protocol.Controls {
			list = append(list, named{s.Name, uint64(s.Opcode), false})
		}
	case "magic":
		for _, s := range protocol.Classes {
			list = append(list, named{s.Name, uint64(s.Magic), false})
		}
	case "setting":
		for _, s := range protocol.Settings {
			// This setting's name also means the revision of a queue, so the topic's can only be given by its number.
			if s.ID == protocol.SettingTopicRevision {
				continue
			}
			list = append(list, named{s.Name, uint64(s.ID), false})
		}
		for _, s := range protocol.QueueSettings {
			list = append(list, named{s.Name, uint64(s.ID), false})
		}
		list = append(list, named{filterField.Name, filterField.Value, false})
	case "keyLen":
		return []named{{"none", protocol.NoKeyLen, false}}
	case "valueLen":
		return []named{{"tombstone", protocol.TombstoneLen, false}}
	case "lag":
		return []named{{"unknown", protocol.LagUnknown, false}}
	case "stop", "page":
		return []named{{"never", protocol.NoStop, false}, {"none", protocol.NoStop, false}}
	case "pause":
		return []named{{"subscription", protocol.BackoffMillis, false}}
	}
	for i := range Values {
		if s := &Values[i]; s.Set == set {
			list = append(list, named{s.Name, s.Value, s.Bit})
		}
	}
	return list
}

func namedValue(set, name string) (v uint64, bit, ok bool) {
	for _, n := range valuesOf(set) {
		if strings.EqualFold(n.name, name) {
			return n.value, n.bit, true
		}
	}
	return 0, false, false
}

func namesOf(set string) []string {
	var names []string
	for _, n := range valuesOf(set) {
		names = append(names, n.name)
	}
	if set == "time" || names == nil {
		return []string{"max"}
	}
	return names
}

// ParseBytes parses bytes written as hex: and digits, a double-quoted Go string, zero: and a count, or plain text.
// most limits the length of the result.
//
// Errors: invalid digits or quotes; more than most bytes.
func ParseBytes(text string, most int) (b []byte, err error) {
	switch {
	case strings.HasPrefix(text, "hex:"):
		b, err = hex.DecodeString(strings.ReplaceAll(text[4:], " ", ""))
	case strings.HasPrefix(text, "zero:"):
		n, err := strconv.ParseUint(text[5:], 0, 31)
		if err != nil || n > uint64(most) {
			return nil, fmt.Errorf("%q: not a number of zeros up to %d", text, most)
		}
		return make([]byte, n), nil
	case strings.HasPrefix(text, `"`):
		var s string
		s, err = strconv.Unquote(text)
		b = []byte(s)
	default:
		b = []byte(text)
	}
	if err != nil {
		return nil, fmt.Errorf("%q: %w", text, err)
	}
	if len(b) > most {
		return nil, fmt.Errorf("%d bytes, at most %d", len(b), most)
	}
	return b, nil
}

// Words splits a line at spaces. Within double quotes, which are kept, spaces do not split and a backslash escapes.
// A word that begins with # starts a comment.
//
// Errors: an unterminated quote.
func Words(line string) (words []string, err error) {
	// start is the position at which the current word began, or -1 between words.
	start, quoted := -1, false
	for i := 0; i < len(line); i++ {
		c := line[i]
		switch {
		case quoted && c == '\\':
			i++
		case c == '"':
			quoted = !quoted
			if start < 0 {
				start = i
			}
		case quoted:
		case c == ' ' || c == '\t' || c == '\r' || c == '\n':
			if start >= 0 {
				words, start = append(words, line[start:i]), -1
			}
		case c == '#' && start < 0:
			return words, nil
		case start < 0:
			start = i
		}
	}
	if quoted {
		return nil, fmt.Errorf("unterminated quote: %s", line[max(start, 0):])
	}
	if start >= 0 {
		words = append(words, line[start:])
	}
	return words, nil
}
