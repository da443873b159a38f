package annotate

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/millrace-mq/millrace/protocol/settings"
)

// filterField describes the filter of a queue among its settings. The tables of settings have only numbers.
var filterField = Topic{Kind: "tagged field", Name: "match", Value: settings.Match,
	Text: "the filter of a queue, as text in several items of its settings: the length in bytes, and then eight bytes in each, padded with zeros"}

// The sizes of an item in a list of settings.
const (
	settingIDSize    = 2
	settingValueSize = 8
	settingSize      = settingIDSize + settingValueSize
)

// settings decodes a list of count settings. A queue's filter is text, which is stored in several consecutive items of
// such a list: its length, and then eight bytes in each. If those items are well-formed, they are shown as text instead
// of as numbers.
func (e *explainer) settings(name string, fields []MessageField, count uint64) {
	for i := uint64(0); i < count && !e.done(); {
		text, items := e.filterAhead(count - i)
		if items == 0 {
			e.message(fields, fmt.Sprintf("%s[%d].", name, i))
			i++
		}
		for n := range items {
			prefix := fmt.Sprintf("%s[%d].", name, i)
			e.message(fields[:1], prefix)
			p := e.take(prefix+fields[1].Name, settingValueSize)
			if p == nil {
				return
			}
			shown := quote(bytes.TrimRight(p, "\x00"))
			if n == 0 {
				shown = fmt.Sprintf("%d bytes: %s", len(text), quote([]byte(text)))
			}
			e.emit(Part{Pos: e.pos - len(p), Bytes: p, Name: prefix + fields[1].Name, Value: shown, Number: true, Num: binary.BigEndian.Uint64(p)})
			i++
		}
	}
}

// filterAhead looks for a queue's filter in the next settings, of which there are at most most, without consuming them.
// It returns the filter and how many items it takes, or 0 items if there is none.
func (e *explainer) filterAhead(most uint64) (text string, items int) {
	var values []uint64
	for rest := e.b[e.pos:]; len(rest) >= settingSize && uint64(len(values)) < most; rest = rest[settingSize:] {
		isComplete := len(values) > 0 && len(values) >= settings.TextItems(int(uint16(values[0])))
		if isComplete || binary.BigEndian.Uint16(rest) != settings.Match {
			break
		}
		values = append(values, binary.BigEndian.Uint64(rest[settingIDSize:]))
	}
	text, err := settings.DecodeText(values)
	if err != nil {
		return "", 0
	}
	return text, len(values)
}
