// Package restorewire has the messages that restore a topic into a running broker. The key of each is the topic's
// new name.
//
//	RESTORE_BEGIN    starts a restore on the node that receives it
//	RESTORE_STEP     sends that node a chunk of the archive, asks for the Status, or cancels
//	RESTORE_COMMIT   creates the topic, once the Status has a Result
package restorewire

import (
	"encoding/binary"
	"encoding/json"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

const (
	// ChunkBytes is the size of each chunk but the last, which is shorter and may be empty.
	ChunkBytes = 63 << 10
	// Window is how many chunks from Status.Next on a node accepts, in any order.
	Window = 64
)

// Begin is the payload of RESTORE_BEGIN.
//
//	source str | settings
type Begin struct {
	Source   string                 // the topic in the archive
	Settings protocol.TopicSettings // replace those in the archive
}

// AppendTo appends the message to dst.
func (m *Begin) AppendTo(dst []byte) []byte {
	return m.Settings.AppendTo(protocol.AppendStr(dst, m.Source))
}

// Decode reads the message from src.
func (m *Begin) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = Begin{Source: c.Str()}
	for range c.Count(256, 10) {
		m.Settings = append(m.Settings, protocol.Setting{ID: protocol.SettingID(c.U16()), Value: c.U64()})
	}
	return c.Done("RESTORE_BEGIN")
}

// ID is the reply to RESTORE_BEGIN and the payload of RESTORE_COMMIT.
//
//	restore u64
type ID struct {
	Restore uint64 // also the id of the new topic
}

// AppendTo appends the message to dst.
func (m *ID) AppendTo(dst []byte) []byte { return binary.BigEndian.AppendUint64(dst, m.Restore) }

// Decode reads the message from src.
func (m *ID) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	m.Restore = c.U64()
	return c.Done("restore id")
}

// Action is what a Step asks for.
type Action uint8

// The actions.
const (
	Poll Action = iota
	Write
	Cancel
)

// Step is the payload of RESTORE_STEP.
//
//	restore u64 | action u8 | chunk u64 | data str
type Step struct {
	Restore uint64
	Action  Action
	Chunk   uint64 // from 0
	Data    string
}

// AppendTo appends the message to dst.
func (m *Step) AppendTo(dst []byte) []byte {
	be := binary.BigEndian
	dst = be.AppendUint64(dst, m.Restore)
	dst = append(dst, byte(m.Action))
	dst = be.AppendUint64(dst, m.Chunk)
	return protocol.AppendStr(dst, m.Data)
}

// Decode reads the message from src.
func (m *Step) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = Step{Restore: c.U64(), Action: Action(c.U8()), Chunk: c.U64(), Data: c.Str()}
	return c.Done("RESTORE_STEP")
}

// Status is the reply to RESTORE_STEP.
//
//	json str
type Status struct {
	Next   uint64  `json:"next"`              // the first chunk that the node has not read
	ToCopy int64   `json:"to_copy,omitempty"` // bytes for other nodes; 0 until the archive is checked
	Copied int64   `json:"copied,omitempty"`
	Result *Result `json:"result,omitempty"`

	// Failure ends the restore. As the request's own error, some codes would make the client try another node.
	Failure *protocol.Error `json:"failure,omitempty"`
}

// Result describes a topic that is ready to be created.
type Result struct {
	Topic         string    `json:"topic"`
	ID            string    `json:"id"`
	Cut           time.Time `json:"cut"`
	Partitions    int       `json:"partitions"`
	Records       int64     `json:"records"`
	Bytes         int64     `json:"bytes"` // of the logs
	Subscriptions int       `json:"subscriptions"`
	Pending       uint64    `json:"pending_transactions"`
	Notes         []string  `json:"notes"`
}

// AppendTo appends the message to dst.
func (m *Status) AppendTo(dst []byte) []byte {
	text, err := json.Marshal(m)
	if err != nil {
		panic(err) // strings, numbers and a time of int64 nanoseconds
	}
	return protocol.AppendStr(dst, string(text))
}

// Decode reads the message from src.
func (m *Status) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	text := c.Str()
	if err := c.Done("RESTORE_STEP reply"); err != nil {
		return err
	}
	*m = Status{}
	return json.Unmarshal([]byte(text), m)
}
