package adminwire

import (
	"encoding/json"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// This file has the messages that restore a topic into a running broker. The key of each is the topic's
// new name.
//
//	RESTORE_BEGIN    starts a restore on the node that receives it
//	RESTORE_STEP     sends that node a chunk of the archive, asks for the RestoreStatus, or cancels
//	RESTORE_COMMIT   creates the topic, once the RestoreStatus has a RestoreResult

const (
	// RestoreChunkBytes is the size of each chunk but the last, which is shorter and may be empty.
	RestoreChunkBytes = 63 << 10
	// RestoreWindow is how many chunks from RestoreStatus.Next on a node accepts, in any order.
	RestoreWindow = 64
)

// RestoreBegin starts to restore a topic of a backup under the name in the key, on the node that receives it.
//
//wire:message name=RestoreBegin,label=RESTORE_BEGIN
type RestoreBegin struct {
	Source   string                 // the topic in the archive
	Settings protocol.TopicSettings // replace those in the archive; partitions is refused
}

// RestoreID names a restore; RESTORE_COMMIT creates its topic, and any node can answer a repeat.
//
//wire:message name=RestoreID,label=restore id
type RestoreID struct {
	Restore uint64 // also the id of the topic
}

// RestoreAction is what a RestoreStep asks for.
type RestoreAction uint8

// The actions.
const (
	RestorePoll RestoreAction = iota
	RestoreWrite
	RestoreCancel
)

// RestoreStep continues a restore, which ends after a minute without a request.
//
//wire:message name=RestoreStep,label=RESTORE_STEP
type RestoreStep struct {
	Restore uint64
	Action  RestoreAction // 0 = only report; 1 = write a chunk of the archive; 2 = cancel
	Chunk   uint64        // from 0, in any order, below next + 64
	Data    string        // 63 KiB; a shorter chunk is the last
}

// RestoreStatus is the reply to RESTORE_STEP.
type RestoreStatus struct {
	Next   uint64         `json:"next"`              // the first chunk that the node has not read
	ToCopy int64          `json:"to_copy,omitempty"` // bytes for other nodes; 0 until the archive is checked
	Copied int64          `json:"copied,omitempty"`
	Result *RestoreResult `json:"result,omitempty"`

	// Failure ends the restore. As the request's own error, some codes would make the client try another node.
	Failure *protocol.Error `json:"failure,omitempty"`
}

// RestoreResult describes a topic that is ready to be created.
type RestoreResult struct {
	Topic         string    `json:"topic"`
	ID            string    `json:"id"`
	Cut           time.Time `json:"cut"`
	Partitions    int       `json:"partitions"`
	Records       int64     `json:"records"`
	Bytes         int64     `json:"bytes"` // of the logs
	Subscriptions int       `json:"subscriptions"`
	Pending       uint64    `json:"pending_transactions"`
	Notes         []string  `json:"notes"`

	// Expiring says which limits would remove most of the topic at once. The client commits only if the user allows that.
	Expiring []string `json:"expiring,omitempty"`
}

// encodedStatus says how far a restore has come.
//
//wire:message name=RestoreStatus,label=RESTORE_STEP reply
type encodedStatus struct {
	JSON string // next, the first chunk not read; to_copy and copied, in bytes; then result, which allows RESTORE_COMMIT, or failure
}

// AppendTo appends the message to dst.
func (m *RestoreStatus) AppendTo(dst []byte) []byte {
	text, err := json.Marshal(m)
	if err != nil {
		panic(err) // strings, numbers and a time of int64 nanoseconds
	}
	return (&encodedStatus{string(text)}).AppendTo(dst)
}

// Decode reads the message from src.
func (m *RestoreStatus) Decode(src []byte) error {
	var encoded encodedStatus
	if err := encoded.Decode(src); err != nil {
		return err
	}
	*m = RestoreStatus{}
	return json.Unmarshal([]byte(encoded.JSON), m)
}
