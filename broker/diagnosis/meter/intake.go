package meter

import (
	"sync"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/protocol"
)

// Intake counts the messages that were meant for a partition within activity.Window, and did not enter its queues. It is
// safe for concurrent use.
type Intake struct {
	mu          sync.Mutex
	counts      [PastIntervals + 1][activity.Events - activity.QueueEvents]uint64 // the newest interval first
	lastRefusal *protocol.Error
}

// IsRefusal reports whether a publish that failed with that code counts as refused in a queue's diagnosis. Errors that
// clients get past by retrying during a failover do not, nor do those that follow from an earlier refusal or from the
// lack of a queue.
func IsRefusal(code protocol.Code) bool {
	switch code {
	case protocol.NotLeader, protocol.NoQuorum, protocol.UnknownOutcome, protocol.UnknownHandle, protocol.ShuttingDown, protocol.OutOfSequence, protocol.NoDestination:
		return false // a failover, the consequence of an earlier refusal, or there is no queue
	}
	return true
}

// Add counts messages under activity.Delayed, Duplicate or Skipped.
func (in *Intake) Add(line activity.Line, messages uint64) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.counts[0][line-activity.QueueEvents] += messages
}

// AddDuplicates counts the parts of a run that were stored before.
func (in *Intake) AddDuplicates(parts []producerstate.Part) {
	var messages uint64
	for i := range parts {
		if parts[i].Duplicate {
			messages += uint64(parts[i].Records)
		}
	}
	if messages > 0 {
		in.Add(activity.Duplicate, messages)
	}
}

// Rotate starts a new interval and drops the oldest, so that the counts always cover about the last activity.Window. It
// is called with each periodic sample of the queues.
func (in *Intake) Rotate() {
	in.mu.Lock()
	defer in.mu.Unlock()
	copy(in.counts[1:], in.counts[:])
	clear(in.counts[0][:])
}

// Read adds the recent counts of messages that did not enter the queues, such as delayed, duplicate and refused ones,
// to the counts c of a queue's diagnosis.
func (in *Intake) Read(c *activity.Counts) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, interval := range in.counts {
		for i, n := range interval {
			c[activity.QueueEvents+activity.Line(i)] += n
		}
	}
}

// Refusals returns, for a queue's diagnosis, how many publishes were recently refused, with the last error as an
// example. BacklogFull says that this error was the ordinary limit max_backlog, and not the higher one for messages
// that handlers emit.
func (in *Intake) Refusals() activity.Refusals {
	var c activity.Counts
	in.Read(&c)
	if c[activity.Refused] == 0 {
		return activity.Refusals{}
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	return activity.Refusals{Messages: c[activity.Refused], Code: in.lastRefusal.Code.Name(), Detail: activity.QuoteRefusal(in.lastRefusal.Text()),
		BacklogFull: in.lastRefusal.Setting == "max_backlog" && in.lastRefusal.Hint != activity.EmitAdvice}
}

// NoteRefusal counts refused messages for the diagnosis of the partition's queues.
func (in *Intake) NoteRefusal(messages uint64, why *protocol.Error) {
	if !IsRefusal(why.Code) {
		return
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.counts[0][activity.Refused-activity.QueueEvents] += max(1, messages) // a run that was not verified has no count
	in.lastRefusal = why
}
