// Package jobwire has the messages with which an operator inspects and changes single messages of a queue, and reads
// delayed messages. It also has the rules of queues that both a broker and its consumers must know: which priority and
// partition to ask for next, how an expired lease is reclaimed, and the headers of a dead letter. The queue itself is in
// broker/queue.
package jobwire

import (
	"unicode/utf8"

	"github.com/millrace-mq/millrace/protocol"
)

// Limits that keep a reply within one control frame.
const (
	MaxSelected = protocol.MaxPeekItems // offsets of a Selection
	MaxError    = 256                   // bytes of a last error

	MaxDelayed      = protocol.MaxScheduleItems // items of a DelayedPage
	MaxDelayedBytes = 4096                      // of an item's value, and of its headers
)

// Selection names messages of a queue of the topic in the key. MESSAGE_RETRY changes retrying ones; MESSAGE_DEAD and
// MESSAGE_PURGE change ready and retrying ones; MESSAGE_CANCEL also changes leased ones.
//
//wire:message name=MessageSelection,label=selection of messages
type Selection struct {
	Partition uint32
	Name      string
	Offsets   []uint64 `wire:"max=MaxSelected,item=offset"` // at most 200
}

// Report has one item for each selected offset.
//
//wire:message name=MessageReport,label=report on messages
type Report struct {
	Items []Item `wire:"max=MaxSelected"`
}

// Item is what a request found and did.
type Item struct {
	State protocol.MessageState `wire:"means=message state"` // before the request; dead = it waits for its dead letter; any = it is not in the queue
	Done  bool                  // the request changed it; MESSAGE_INSPECT: the queue remembers dead jobs, which may be cancelled
	Error string                // MESSAGE_INSPECT: up to 256 bytes of the reason of its last failed attempt; or that its transaction was aborted
}

// ReasonAborted is the Error of an Item with StateAny whose offset has a message of an aborted transaction.
const ReasonAborted = "its transaction was aborted"

// DelayedPeek requests scheduled batches of a partition of the topic in the key, ordered by due time and ticket.
//
//wire:message label=SCHEDULE_PEEK
type DelayedPeek struct {
	Partition uint32
	Due       uint64 `wire:"means=time"` // of the last item of the previous page, ns since 1970
	Index     uint64 // its ticket
	Limit     uint32 // 0 = 100
}

// DelayedPage is one page, with the first record of each batch if the user may read the topic.
//
//wire:message label=SCHEDULE_PEEK reply
type DelayedPage struct {
	More  bool      // another page follows
	Items []Delayed `wire:"max=MaxDelayed"`
}

// Delayed is a delayed batch with the content of its first message.
type Delayed struct {
	Index     uint64 // the ticket
	Due       uint64 `wire:"means=time"` // ns since 1970
	Records   uint32
	Size      uint32        // bytes of its frame
	Lane      protocol.Lane `wire:"means=lane"`
	HasKey    bool
	Key       string // truncated to 256 bytes
	HasValue  bool   // false for a tombstone, and if the user may not read the topic
	Truncated bool   // the key or the value was cut, or the headers were left out
	Headers   string // as in a record; empty if they exceed 4,096 bytes
	Value     string // truncated to 4,096 bytes
}

// WireSize is the number of bytes that the item takes in a page.
func (d *Delayed) WireSize() int { return minSizeDelayed + len(d.Key) + len(d.Headers) + len(d.Value) }

// Prefix returns at most n bytes of b. It does not split a character, so that text remains text.
func Prefix(b []byte, n int) []byte {
	if len(b) <= n {
		return b
	}
	for i := 1; i < utf8.UTFMax && n > 0 && !utf8.RuneStart(b[n]); i++ {
		n--
	}
	return b[:n]
}
