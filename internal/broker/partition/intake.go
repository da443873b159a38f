package partition

import (
	"sync"

	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/protocol"
)

// intake counts the messages that were meant for a partition within activity.Window, and did not enter its queues. It is
// safe for concurrent use.
type intake struct {
	mu          sync.Mutex
	counts      [pastIntervals + 1][activity.Events - activity.QueueEvents]uint64 // the newest interval first
	lastRefusal *protocol.Error
}

// IsRefusal reports whether a diagnosis counts publishes that fail with a code.
func IsRefusal(code protocol.Code) bool {
	switch code {
	case protocol.NotLeader, protocol.NoQuorum, protocol.UnknownOutcome, protocol.UnknownHandle, protocol.ShuttingDown, protocol.OutOfSequence, protocol.NoDestination:
		return false // a failover, the consequence of an earlier refusal, or there is no queue
	}
	return true
}

// NoteRefusal counts refused messages for the diagnosis of the partition's queues.
func NoteRefusal(p *Partition, messages uint64, why *protocol.Error) {
	if !IsRefusal(why.Code) {
		return
	}
	in := &p.intake
	in.mu.Lock()
	defer in.mu.Unlock()
	in.counts[0][activity.Refused-activity.QueueEvents] += max(1, messages) // a run that was not verified has no count
	in.lastRefusal = why
}

// add counts messages under activity.Delayed, Duplicate or Skipped.
func (in *intake) add(line activity.Line, messages uint64) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.counts[0][line-activity.QueueEvents] += messages
}

// addDuplicates counts the parts of a run that were stored before.
func (in *intake) addDuplicates(parts []Part) {
	var messages uint64
	for i := range parts {
		if parts[i].Duplicate {
			messages += uint64(parts[i].Records)
		}
	}
	if messages > 0 {
		in.add(activity.Duplicate, messages)
	}
}

// rotate ends the current interval.
func (in *intake) rotate() {
	in.mu.Lock()
	defer in.mu.Unlock()
	copy(in.counts[1:], in.counts[:])
	clear(in.counts[0][:])
}

// read adds the counts to an account.
func (in *intake) read(c *activity.Counts) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, interval := range in.counts {
		for i, n := range interval {
			c[activity.QueueEvents+activity.Line(i)] += n
		}
	}
}

func (in *intake) refusals() activity.Refusals {
	var c activity.Counts
	in.read(&c)
	if c[activity.Refused] == 0 {
		return activity.Refusals{}
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	return activity.Refusals{Messages: c[activity.Refused], Code: in.lastRefusal.Code.Name(), Detail: activity.QuoteRefusal(in.lastRefusal.Text()),
		BacklogFull: in.lastRefusal.Setting == "max_backlog"}
}
