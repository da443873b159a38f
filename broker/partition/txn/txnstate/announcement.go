package txnstate

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Announcement is a TXN_RELAY record: the frames up to the index Last are the rest of an output, unless a crash lost
// some.
type Announcement struct {
	Source txn.Source
	Serial uint64
	Last   uint64
}

// AnnouncementIn reads f if it is a TXN_RELAY record.
func AnnouncementIn(f protocol.Frame) (a Announcement, ok bool) {
	if f.Opcode() != protocol.ControlTxnRelay {
		return a, false
	}
	var relay relayRecord
	_ = relay.Decode(f.Body()) // Marks.Replay reports a malformed record
	return Announcement{Source: relay.Source, Serial: relay.Serial, Last: f.Index() + uint64(relay.Following)}, true
}

// Covers reports whether the frame f is one of the transaction's frames that the announcement precedes. f must follow
// this announcement in the log, with no later one in between.
func (a Announcement) Covers(f protocol.Frame) bool { return f.Index() <= a.Last && relayed(f) }
