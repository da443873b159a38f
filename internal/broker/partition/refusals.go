package partition

import (
	"sync"

	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/protocol"
)

// refusals counts the messages that a partition has refused within activity.Window. It is safe for concurrent use.
type refusals struct {
	mu     sync.Mutex
	counts [pastIntervals + 1]uint64 // the newest interval first
	last   *protocol.Error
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
	r := &p.refusals
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts[0] += max(1, messages) // a run that was not verified has no count
	r.last = why
}

// rotate ends the current interval.
func (r *refusals) rotate() {
	r.mu.Lock()
	defer r.mu.Unlock()
	copy(r.counts[1:], r.counts[:])
	r.counts[0] = 0
}

func (r *refusals) read() (sum activity.Refusals) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range r.counts {
		sum.Messages += n
	}
	if sum.Messages > 0 {
		sum.Code, sum.Detail = r.last.Code.Name(), activity.QuoteRefusal(r.last.Text())
	}
	return sum
}
