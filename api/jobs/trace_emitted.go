package jobs

import (
	"context"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

const (
	// maxEmitted bounds the events of one ack that a trace names.
	maxEmitted = 10
	// An event is normally stored right after its job's ack, so only these times around the ack are searched. The first
	// allows for the clock of another node, and the second for a failover.
	emittedEarliest, emittedLatest = -time.Second, 30 * time.Second
)

// nameEmitted adds the addresses of the events that a job has emitted to the reason of its ack. mayRead spares searches
// that would be denied.
func (h *History) nameEmitted(ctx context.Context, cl *client.Client, mayRead func(topic string) bool) {
	for i := range h.Events {
		ack := &h.Events[i]
		var names []string
		for _, target := range flow.EmittedTo(ack) {
			if mayRead(target.Topic) {
				names = h.appendEmitted(ctx, cl, names, ack, target)
			}
		}
		if len(names) > 0 {
			ack.Reason += ": " + strings.Join(names, " ")
		}
	}
}

// appendEmitted appends the addresses of the events that an ack has emitted to one partition.
func (h *History) appendEmitted(ctx context.Context, cl *client.Client, names []string, ack *protocol.TraceEvent, target protocol.Address) []string {
	job := protocol.Address{Topic: h.Topic, Partition: h.Partition, Offset: ack.Offset}
	acked := time.Unix(0, int64(ack.At))
	search := protocol.Trace{Partition: target.Partition, Kind: protocol.TraceHeader, Name: flow.HeaderEmitter, Value: flow.Emitter(job, ack.Subscription),
		From: protocol.Since(acked.Add(emittedEarliest)), To: protocol.Since(acked.Add(emittedLatest))}
	for events, err := range Histories(ctx, cl, target.Topic, search) {
		if err != nil || len(names) == maxEmitted { // the history is of use without the rest
			break
		}
		names = append(names, Name(target.Topic, target.Partition, events[0].Offset, events[0].Lease))
	}
	return names
}
