package txn

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Addressed reports whether the frames of an output say that they are for one queue each, as redriven messages do. It
// reads only the first frame's flags, and is safe on frames that are not verified yet. Verify then requires the same of
// the others.
func Addressed(frames []byte) bool {
	if len(frames) < protocol.HeaderSize {
		return false
	}
	flags := protocol.HeaderSize + int(protocol.HeaderOf(frames).KeySize()) + 1
	return flags < len(frames) && frames[flags]&protocol.FlagTicket != 0
}

// RedrivenForAll reports whether frames that are Addressed to one queue also say that the topic's other queues get
// them, as with protocol.RunRedriveAll. It reads only the first frame.
func RedrivenForAll(frames []byte) bool {
	n, err := protocol.CheckStored(frames, protocol.MaxDataFrame)
	if err != nil {
		return false
	}
	prelude := protocol.Frame(frames[:n]).Prelude()
	return prelude.RedriveMark() == protocol.MarkAllAndName
}

// MaxRedriven is the most letters that a redrive moves in one transaction. The reasons of their acks must fit in a
// control record.
const MaxRedriven = 100

// RedriveReason recognizes a transaction that redrives dead letters, and returns the reason to record with their acks.
// Such a transaction publishes as many messages as it acks, all to one topic and marked as redriven. For any other, the
// result is "". The reason names only the topic, because the copies get their offsets later.
func RedriveReason(acks []protocol.SettleItem, outputs []Output) string {
	var letters, copies uint64
	for i := range acks {
		letters += uint64(acks[i].Records)
	}
	if letters > MaxRedriven {
		return ""
	}
	marked := false
	for _, s := range outputs {
		run, err := Verify(s.Frames, protocol.MaxMessageBytes)
		if err != nil || s.Target.Topic != outputs[0].Target.Topic {
			return ""
		}
		// A copy is recognized by its redrive counter, or by being addressed to queues. The first message stands for
		// its output.
		first, _ := CutFrame(s.Frames)
		it := protocol.Records(first)
		it.Next()
		_, counted := it.Record.Headers.Get(jobwire.HeaderRedriven)
		marked = marked || counted || Addressed(s.Frames)
		copies += run.Records
	}
	if !marked || copies != letters {
		return ""
	}
	return jobwire.ReasonRedriven + outputs[0].Target.Topic
}
