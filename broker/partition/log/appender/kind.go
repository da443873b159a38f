package appender

import (
	"github.com/millrace-mq/millrace/internal/invariants"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

// Kind says what is appended. It decides which disk space the append may use, and how it is counted.
type Kind uint8

// The kinds of appends.
const (
	Messages Kind = iota // that clients and recurring schedules publish
	Delayed              // SCHEDULE records with new messages
	Letters              // dead letters
	Outputs              // the messages of decided transactions, with their TXN_RELAY records
	Due                  // delayed messages and callbacks whose time has come
	Request              // control records that begin new work, which a full disk refuses
	State                // control records that must not wait for space: leases, acks, offsets, markers and trims
	ending               // see AppendEnding
)

// rule is how a Kind is treated.
type rule struct {
	reserve bool // it may use the disk space that is kept from publishes
	// It finishes work that the broker has accepted. Retention may be waiting for that work, so on a full disk it gets
	// a limited part of the reserve.
	finishing bool
	messages  bool // it adds messages to the stream
	timed     bool // its duration and sizes are sampled
}

var rules = [...]rule{
	Messages: {messages: true, timed: true},
	Delayed:  {},
	Letters:  {finishing: true, messages: true, timed: true},
	Outputs:  {finishing: true, messages: true},
	Due:      {reserve: true, finishing: true, messages: true},
	Request:  {},
	State:    {reserve: true},
	ending:   {finishing: true},
}

// checkKind asserts, when invariants are enabled, that an append declared as control records has no messages. Messages
// appended that way would be missing from the metrics, and could use up the disk's reserve.
func checkKind(kind Kind, entries []storage.Entry) {
	for i := 0; !rules[kind].messages && i < len(entries); i++ {
		for rest := entries[i].Run.Bytes; len(rest) > 0; {
			var f protocol.Frame
			f, rest = txn.CutFrame(rest)
			invariants.Assert(f.Opcode() != protocol.ControlNone, "messages are appended as control records")
		}
	}
}
