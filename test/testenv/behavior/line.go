package behavior

import (
	"fmt"
	"strings"
)

// Line is the JSON form of a message, which the command line and the HTTP API share.
type Line struct {
	Partition   uint32 `json:"partition"`
	Offset      uint64 `json:"offset"`
	Key         string `json:"key"`
	Value       string `json:"value"`
	ValueBase64 []byte `json:"value_base64"`
}

// Record returns the message.
func (l Line) Record() Record {
	return Record{l.Partition, l.Offset, l.Key, l.Value + string(l.ValueBase64)}
}

// JSONLines returns a line with the key, ID and value of each message. They must be ASCII.
func JSONLines(messages []Message) string {
	var lines strings.Builder
	for _, m := range messages {
		fmt.Fprintf(&lines, `{"value":%q`, m.Value)
		if m.Key != "" {
			fmt.Fprintf(&lines, `,"key":%q`, m.Key)
		}
		if m.ID != "" {
			fmt.Fprintf(&lines, `,"id":%q`, m.ID)
		}
		lines.WriteString("}\n")
	}
	return lines.String()
}
