package txn

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/message/deadheader"
	"github.com/millrace-mq/millrace/protocol"
)

// Addressed reports whether the frames of a share claim to be for one subscription each, as those of a run with
// protocol.RunRedrive are. Only the first is read, and Verify holds the others to it.
func Addressed(frames []byte) bool {
	if len(frames) < protocol.HeaderSize {
		return false
	}
	flags := protocol.HeaderSize + int(protocol.HeaderOf(frames).KeySize()) + 1
	return flags < len(frames) && frames[flags]&protocol.FlagTicket != 0
}

// RedriveReason returns the reason to record for the acks of a transaction on dead letters, or "" unless it republishes
// one. It names no offset, because the copy is stored later.
func RedriveReason(shares []Share) string {
	if len(shares) != 1 {
		return ""
	}
	s := &shares[0]
	if _, err := Verify(s.Frames, protocol.MaxMessageBytes); err != nil {
		return ""
	}
	first, _ := CutFrame(s.Frames)
	it := protocol.Records(first)
	it.Next()
	if _, counted := it.Record.Headers.Get(deadheader.Redriven); !counted && !Addressed(s.Frames) {
		return ""
	}
	return fmt.Sprintf("%s%s/%d", deadheader.AckRedriven, s.Target.Topic, s.Target.Partition)
}
