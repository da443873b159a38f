package topics

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/queues"
	"github.com/millrace-mq/millrace/protocol"
)

// HoldFacts is the JSON form of the reason why retention keeps segments, or compaction skips them.
type HoldFacts struct {
	Partition    uint32 `json:"partition"`
	By           string `json:"by"` // delayed messages, interest, dead letters, flow, batch, disk space, compaction, transaction, compaction by transaction
	Subscription string `json:"subscription"`
	Offset       uint64 `json:"offset"` // a ticket for delayed messages
	Since        string `json:"since"`  // RFC 3339; empty = unknown
	Bytes        uint64 `json:"bytes"`
	Delayed      uint64 `json:"delayed"`
	Consumers    uint32 `json:"consumers"`
	Transaction  string `json:"transaction,omitempty"` // the transactional ID
}

// holdFactsOf converts the reason why a partition keeps old segments to its JSON form. If a transaction is the reason,
// the protocol carries its ID in the field for the queue's name, so it is moved to a field of its own.
func holdFactsOf(h *protocol.PartitionHold) HoldFacts {
	f := HoldFacts{Partition: h.Partition, By: h.By.String(), Subscription: h.Subscription, Offset: h.Offset, Since: queues.TimeText(h.Since),
		Bytes: h.Bytes, Delayed: h.Delayed, Consumers: h.Consumers}
	if h.By.IsTransaction() {
		f.Subscription, f.Transaction = "", h.Subscription
	}
	return f
}

// holdLine explains in one line why retention keeps, or compaction skips, old data in a partition: delayed messages, an
// open transaction, or a queue that still needs a message, with that message's address. It points out a queue without
// consumers, which will not release the data by itself.
func holdLine(topic string, h *protocol.PartitionHold) string {
	effect := "retention keeps"
	if h.By.IsCompaction() {
		effect = "compaction skips"
	}
	head := fmt.Sprintf("%s %s in %s/%d: ", effect, cli.HumanSize(int64(h.Bytes)), topic, h.Partition)
	if h.By == protocol.HeldByDelayed {
		return head + fmt.Sprintf("pending delayed batches take more than half of it, %d starting at ticket %s/%d#%d", h.Delayed, topic, h.Partition, h.Offset)
	}
	since := ""
	if h.Since != 0 {
		since = ", of " + time.Unix(0, int64(h.Since)).UTC().Format(time.RFC3339)
	}
	if h.By.IsTransaction() {
		return head + fmt.Sprintf("%s%s, is still open", activity.TransactionName(h.Subscription), since)
	}
	if h.By == protocol.HeldByFlow {
		separator := "@"
		if h.Delayed > 0 { // the number is a ticket, not an offset
			separator = "#"
		}
		return head + fmt.Sprintf("queue %s retains the flow of %s/%d%s%d%s", h.Subscription, topic, h.Partition, separator, h.Offset, since)
	}
	what := "has not settled"
	switch h.By {
	case protocol.HeldByLetters:
		what = "has yet to dead-letter"
	case protocol.HeldByBatch:
		what = "has not finished the batch of"
	case protocol.HeldBySpace:
		what = "has no disk space to finish"
	}
	line := head + fmt.Sprintf("queue %s %s %s/%d@%d%s", h.Subscription, what, topic, h.Partition, h.Offset, since)
	// Do not mention missing consumers here, because the full disk may have turned the workers away.
	if h.By == protocol.HeldBySpace {
		return line + "; add or free some"
	}
	if h.Consumers == 0 {
		line += "; it has no consumers"
	}
	return line
}
