package partition

import (
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/flows/flowstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Workers and publishers create a missing queue, so one that is removed often comes back. This file keeps what the next
// queue of that name must know, so that finished or cancelled work does not run again.

const (
	// maxPredecessors is how many removed queues a partition remembers.
	maxPredecessors = 64
	// maxFinishedRanges bounds predecessor.finished. The jobs of later ranges run again.
	maxFinishedRanges = 1024
	// predecessorMemory is what a predecessor counts against the memory budget without its lists, in bytes.
	predecessorMemory = 384
)

// predecessor is what remains of a removed queue.
type predecessor struct {
	name string

	// The jobs that the queue had finished. They are kept only if it had a disconnect_timeout, which removes a queue
	// without asking anybody, so its successor must get the other jobs. After a removal that a user has confirmed, the
	// successor starts at the time of the removal instead.
	from     protocol.Position // where the queue began
	floor    uint64            // all jobs before this offset had finished
	finished flow.Ranges       // the finished jobs after floor

	cancelled []uint64 // ascending: the dead jobs that were cancelled, whose letters a redrive must leave
}

// predecessors lists removed queues, the oldest first. Each name occurs once.
type predecessors []predecessor

// named returns the removed queue of that name, or the zero value.
func (list predecessors) named(name string) predecessor {
	if i := slices.IndexFunc(list, func(p predecessor) bool { return p.name == name }); i >= 0 {
		return list[i]
	}
	return predecessor{}
}

// add remembers a queue that is being removed, unless its successor needs nothing from it.
func (list *predecessors) add(q *queueState) {
	p := predecessor{name: q.spec.Name, from: q.spec.From}
	if q.spec.Settings.Get(protocol.SettingDisconnectTimeout) != 0 {
		p.floor, p.finished = q.machine.Floor(), q.finishedAfterFloor()
	}
	cancelled := slices.Concat(list.named(p.name).cancelled, q.flows.Batches.CancelledByRemoval(q.machine))
	slices.Sort(cancelled)
	p.cancelled = cancelled[max(0, len(cancelled)-flowstate.MaxDeadSteps):]

	*list = slices.DeleteFunc(*list, func(earlier predecessor) bool { return earlier.name == p.name })
	if p.floor > 0 || len(p.finished) > 0 || len(p.cancelled) > 0 {
		*list = append(*list, p)
	}
	if len(*list) > maxPredecessors {
		*list = slices.Delete(*list, 0, 1)
	}
}

// finishedAfterFloor returns the settled messages after the oldest unsettled one, up to maxFinishedRanges.
func (q *queueState) finishedAfterFloor() (finished flow.Ranges) {
	settled, end := q.machine.Floor(), q.machine.End()
	for base, next := range q.machine.UnsettledRanges(settled, end) {
		if settled < base {
			finished = append(finished, flow.Range{Base: settled, End: base})
		}
		if len(finished) == maxFinishedRanges {
			return finished
		}
		settled = next
	}
	if settled < end {
		finished = append(finished, flow.Range{Base: settled, End: end})
	}
	return finished
}

// continuedBy returns the removed queue whose finished jobs a new queue must leave out, or the zero value. If the user
// has chosen where the new queue starts, nothing is left out.
func (list predecessors) continuedBy(spec *protocol.SubscriptionSpec) predecessor {
	p := list.named(spec.Name)
	// A start time that equals the predecessor's is not the user's choice. The broker gave it to both queues, and it is
	// the time at which a still earlier queue was removed.
	inheritsStart := spec.From.Kind == protocol.PositionTime && spec.From == p.from
	if settingrules.NamesStart(spec) && !inheritsStart {
		return predecessor{}
	}
	return p
}

// memory estimates the bytes of the list.
func (list predecessors) memory() (bytes int64) {
	for _, p := range list {
		bytes += int64(predecessorMemory + 16*len(p.finished) + 8*len(p.cancelled))
	}
	return bytes
}

// savePredecessors appends the checkpoint section of removed queues.
//
//	any number of ( part with the name | kind of from u8 | value of from u64 | floor u64 |
//	                part with any number of ( base u64 | end u64 ) | part with any number of cancelled u64 )
func (st *state) savePredecessors(dst []byte) []byte {
	if len(st.predecessors) == 0 || !st.part.partLog.Allows(meta.LevelRemovedQueues) {
		return dst
	}
	for _, p := range st.predecessors {
		dst = checkpoint.AppendPart(dst, func(b []byte) []byte { return append(b, p.name...) })
		dst = appendU64s(append(dst, uint8(p.from.Kind)), p.from.Value, p.floor)
		dst = checkpoint.AppendPart(dst, func(b []byte) []byte {
			for _, r := range p.finished {
				b = appendU64s(b, r.Base, r.End)
			}
			return b
		})
		dst = checkpoint.AppendPart(dst, func(b []byte) []byte { return appendU64s(b, p.cancelled...) })
	}
	return dst
}

// restorePredecessors reads what savePredecessors has appended.
func (st *state) restorePredecessors(b []byte) error {
	st.predecessors = nil
	for c := (checkpoint.Reader{Rest: b}); len(c.Rest) > 0; {
		p := predecessor{name: string(c.Part())}
		p.from = protocol.Position{Kind: protocol.PositionKind(c.U8()), Value: c.U64()}
		p.floor = c.U64()
		finished := checkpoint.Reader{Rest: c.Part()}
		for len(finished.Rest) > 0 && !finished.Bad {
			p.finished = append(p.finished, flow.Range{Base: finished.U64(), End: finished.U64()})
		}
		cancelled := checkpoint.Reader{Rest: c.Part()}
		for len(cancelled.Rest) > 0 && !cancelled.Bad {
			p.cancelled = append(p.cancelled, cancelled.U64())
		}
		if c.Bad || finished.Bad || cancelled.Bad {
			return checkpoint.ErrFormat
		}
		st.predecessors = append(st.predecessors, p)
	}
	return nil
}
