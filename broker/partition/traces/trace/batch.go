package trace

import (
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

// batchIDs holds the message IDs of a SCHEDULE record. delays.Service.CancelOne writes a batch again without one
// message, so that cancellation shows only as the difference between two records.
type batchIDs struct {
	ticket uint64
	index  uint64 // of the record
	ids    []string
}

// replace is called with each SCHEDULE record of a delayed batch, and remembers the message IDs in it. Cancelling one
// message writes the batch again without it. So if the previous record had the same ticket, the IDs that are now
// missing were cancelled, and are returned, quoted. Otherwise the result is "".
func (b *batchIDs) replace(ticket, index uint64, messages protocol.Frame) string {
	previous := *b
	*b = batchIDs{ticket: ticket, index: index}
	records := protocol.Records(messages)
	for records.Next() {
		if id, has := records.Record.Headers.Get(protocol.IDHeader); has {
			b.ids = append(b.ids, string(id))
		}
	}
	if previous.ticket != ticket || records.Err() != nil {
		return ""
	}
	var removed []string
	kept := b.ids // in their original order
	for _, id := range previous.ids {
		if len(kept) > 0 && kept[0] == id {
			kept = kept[1:]
		} else {
			removed = append(removed, strconv.Quote(id))
		}
	}
	return strings.Join(removed, ", ")
}
