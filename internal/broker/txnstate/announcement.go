package txnstate

import (
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
)

// Announcement is a TXN_RELAY record: the frames up to the index Last are the rest of a share, unless a crash lost some.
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
	r := protocol.FieldsOf(f.Body())
	a = Announcement{Source: txn.Source{Topic: r.U64(), Partition: r.U32()}, Serial: r.U64()}
	r.U32() // the frames that were stored before
	a.Last = f.Index() + uint64(r.U32())
	return a, true
}

// Covers reports whether f, which follows the announcement and no later one, is a frame of its share.
func (a Announcement) Covers(f protocol.Frame) bool { return f.Index() <= a.Last && relayed(f) }
