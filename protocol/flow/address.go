package flow

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// A step names the generation of its queue, so that the other queues of the topic skip it. The members of batches have
// it in their ticket, as a redrive to one queue does. The steps of a chain outside any batch also have it as their
// sequence number, which no client can set without a producer ID. That tells them from redriven jobs, and leaves the ticket
// of a delayed step free for its SCHEDULE record.

// Recipient is the generation of the only queue that gets a frame. Stream readers skip such a frame.
type Recipient uint32

// Mark writes the recipient into a frame's ticket.
func (r Recipient) Mark(p *protocol.Prelude) {
	p.RedriveTo(uint32(r))
	p.HideFromReaders()
}

// Ticket returns the ticket that Mark writes.
func (r Recipient) Ticket() uint64 {
	var p protocol.Prelude
	r.Mark(&p)
	return p.Ticket
}

// Address returns a copy of a job's steps, as verified frames, marked so that only the recipient takes
// them. The mark is a ticket, except in a delayed frame, which needs its ticket for the delay. With chain, the steps
// are successors outside any batch, and are also marked in their sequence number. Only such steps may be delayed.
func Address(frames []byte, to Recipient, chain bool) []byte {
	marked := make([]byte, 0, len(frames)+len(frames)/8)
	for f, rest := protocol.Frame(nil), frames; len(rest) > 0; {
		f, rest = txn.CutFrame(rest)
		start := len(marked)
		if Delayed(f) {
			marked = append(marked, f...)
		} else {
			marked = protocol.AppendFired(marked, f, to.Ticket())
		}
		if chain {
			setSequence(marked[start:], uint32(to))
		}
	}
	return marked
}

// setSequence changes the first sequence number of a frame that has producer fields.
func setSequence(f protocol.Frame, sequence uint32) {
	const idAndEpoch = 8 + 2
	at := protocol.HeaderSize + len(f.Key()) + protocol.PreludeSize + idAndEpoch
	binary.BigEndian.PutUint32(f[at:], sequence)
	f.Seal()
}

// IsChainStep reports whether Address has marked a frame as the step of a chain.
func IsChainStep(p *protocol.Prelude) bool {
	return p.ProducerID == 0 && p.ProducerEpoch == 0 && p.FirstSequence != 0
}

// Addressee returns the generation of the only queue that gets a step or a redriven frame.
func Addressee(p *protocol.Prelude) (generation uint32, addressed bool) {
	if IsChainStep(p) {
		return p.FirstSequence, true
	}
	return p.RedrivenTo()
}

// QueueOnly reports whether a frame of messages is meant for one queue or one group. Its messages are no events of the
// topic, so stream readers pass over them. The broker sends frames unread, so each kind of reader does that itself.
//
// A redriven copy that was stored below metadata level 9 stays an event, because compaction may have left it as the only
// record of its key. So does a batch's part or callback of that time, which has the same mark.
func QueueOnly(f protocol.Frame) bool {
	// Readers ask for every frame, so the usual one, with a producer ID and no ticket, is not decoded.
	fields := f[protocol.HeaderSize+int(f.Header().KeySize()):]
	numbered := fields[1]&(protocol.FlagProducer|protocol.FlagTicket) == protocol.FlagProducer
	if numbered && binary.BigEndian.Uint64(fields[protocol.PreludeSize:]) != 0 {
		return false
	}
	prelude := f.Prelude()
	return IsQueueOnly(&prelude)
}

// SkippedByGroup is QueueOnly for the members of a group, who get the frames that were redriven to it.
func SkippedByGroup(f protocol.Frame, group string) bool {
	if !QueueOnly(f) {
		return false
	}
	prelude := f.Prelude()
	return !prelude.RedrivenToGroup(group)
}

// IsQueueOnly is QueueOnly for a decoded prelude.
func IsQueueOnly(p *protocol.Prelude) bool {
	return IsChainStep(p) || p.HiddenFromReaders()
}

// Delayed reports whether any of some verified frames is delayed.
func Delayed(frames []byte) bool {
	for f, rest := protocol.Frame(nil), frames; len(rest) > 0; {
		f, rest = txn.CutFrame(rest)
		if f.Prelude().Flags&protocol.FlagDeliverAt != 0 {
			return true
		}
	}
	return false
}

// MayHaveReplaced reports whether a frame for one queue may be the only record of its keys, because compaction took it
// for an event. A queue that is created later must then get it too.
func MayHaveReplaced(p *protocol.Prelude, compacted bool) bool {
	return compacted && !IsQueueOnly(p)
}
