package client

import "github.com/millrace-mq/millrace/protocol"

// A message is checked against max_message_bytes when it is accepted. One that names its partition can be accepted
// before the limit is known, and the limit can be lowered while a message is queued. The broker refuses such a message
// later, together with its frame.

// separateOversized splits the next batch of the queue, so that a message above limit does not share a frame with
// others. A batch that is numbered, or that the application filled, is not split. The caller holds mu; the queue must
// not be empty.
func (l *pipeline) separateOversized(limit int) {
	b := l.queue.All()[0]
	if b.records == 1 || b.numbered || b.userBuilt || b.abandoned {
		return
	}
	if first, found := b.firstOversized(limit); found {
		head := max(first, 1) // the messages before it, or else itself
		l.queue.Prepend([]*batch{l.split(b, 0, head)})
	}
}

// firstOversized returns the index of the first message above limit. A limit of 0 is none.
func (b *batch) firstOversized(limit int) (index int, found bool) {
	largest := b.largest
	if b.userBuilt {
		largest = b.size()
	}
	if limit == 0 || largest <= limit {
		return 0, false
	}
	frame := b.sealed
	if frame == nil {
		frame = b.frame.Seal()
	}
	for records := protocol.Records(frame); records.Next(); index++ {
		if r := &records.Record; len(r.Key)+len(r.Headers)+len(r.Value) > limit {
			return index, true
		}
	}
	return 0, false
}
