// Package jobs inspects, changes and finds messages through a client, for the command line and the HTTP API. It also
// reads their histories (trace*.go), and lists and redrives dead letters (letter*.go).
package jobs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Outcome is what became of one message: Done, or why not.
type Outcome string

// The outcomes.
const (
	Done    Outcome = "done"
	Ready   Outcome = "ready" // so there was no retry delay to end
	Leased  Outcome = "leased"
	Settled Outcome = "settled" // or on its way to the dead letters
	Missing Outcome = "missing" // the queue has no such offset
	Failed  Outcome = "failed"  // the request for its partition; it may have taken effect
)

// Result is the outcome for one message.
type Result struct {
	Address protocol.Address
	Outcome Outcome
	Err     error  // with Failed
	Reason  string // with Missing, if the broker has given one
}

// Act sends MESSAGE_RETRY, MESSAGE_DEAD, MESSAGE_PURGE or MESSAGE_CANCEL for messages of a queue, and returns one result for each
// distinct address, sorted. Partitions succeed or fail separately. With OpMessageInspect it changes nothing.
//
// Errors: protocol.BadRequest for an address in another topic; the first failure, if every request failed.
func Act(ctx context.Context, cl *client.Client, op protocol.Opcode, topic, queue string, addresses []protocol.Address) (results []Result, err error) {
	byPartition := map[uint32][]uint64{}
	for _, a := range addresses {
		if a.Topic != topic {
			return nil, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%s is not a message of topic %s", a, topic)}
		}
		byPartition[a.Partition] = append(byPartition[a.Partition], a.Offset)
	}
	for _, n := range slices.Sorted(maps.Keys(byPartition)) {
		var failed error
		for offsets := range slices.Chunk(slices.Compact(slices.Sorted(slices.Values(byPartition[n]))), jobwire.MaxSelected) {
			var items []jobwire.Item
			// After a failure, the partition's remaining messages get the same error without being sent.
			if failed == nil {
				items, failed = ask(ctx, cl, op, topic, &jobwire.Selection{Partition: n, Name: queue, Offsets: offsets})
			}
			for i, offset := range offsets {
				r := Result{protocol.Address{Topic: topic, Partition: n, Offset: offset}, Failed, failed, ""}
				if failed == nil {
					r.Outcome = outcomeOf(items[i])
				}
				if r.Outcome == Missing {
					r.Reason = items[i].Error
				}
				results = append(results, r)
			}
		}
	}
	// If every message has failed, the call fails too.
	if len(results) > 0 && !slices.ContainsFunc(results, func(r Result) bool { return r.Err == nil }) {
		// Prefer an unknown outcome, so that the caller does not conclude that nothing has changed.
		unknown := slices.IndexFunc(results, func(r Result) bool { return errors.Is(r.Err, protocol.UnknownOutcome) })
		return nil, results[max(unknown, 0)].Err
	}
	return results, nil
}

// outcomeOf converts the broker's report on one message. If nothing was done, the message's state says why.
func outcomeOf(it jobwire.Item) Outcome {
	switch {
	case it.Done:
		return Done
	case it.State == protocol.StateAny:
		return Missing
	case it.State == protocol.StateLeased:
		return Leased
	case it.State == protocol.StateReady, it.State == protocol.StateRetrying:
		return Ready
	}
	return Settled
}

// ask sends a request about selected messages of one partition, and returns the broker's report on each, in the order
// of m.Offsets.
func ask(ctx context.Context, cl *client.Client, op protocol.Opcode, topic string, m *jobwire.Selection) ([]jobwire.Item, error) {
	var report jobwire.Report
	err := raw.Of(cl).Ask(ctx, op, topic, m, &report)
	if err == nil && len(report.Items) != len(m.Offsets) {
		err = &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("%s: %d results for %d messages", op, len(report.Items), len(m.Offsets))}
	}
	return report.Items, err
}
