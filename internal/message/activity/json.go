package activity

import (
	"encoding/json"

	"github.com/millrace-mq/millrace/protocol"
)

// maxReply bounds the JSON of a reply, which is sent as one string in a control frame.
const maxReply = protocol.MaxControlFrame - 1<<10

type reply interface {
	Queue | QueueHistory | Overview | History | GroupActivity | Outages
}

func encode[T reply](m *T) string {
	text, err := json.Marshal(m)
	if err != nil {
		panic(err) // strings, finite numbers and times of int64 nanoseconds
	}
	return string(text)
}

func decode[T reply](src []byte, m *T) error {
	c := protocol.FieldsOf(src)
	text := c.Str()
	if err := c.Done("JSON reply"); err != nil {
		return err
	}
	*m = *new(T)
	return json.Unmarshal([]byte(text), m)
}
