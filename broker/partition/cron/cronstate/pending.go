package cronstate

import (
	"container/list"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
)

// batchBytes bounds one call of Batch.
const batchBytes = 256 << 10

// occurrence has fired and is not yet known to be published.
type occurrence struct {
	cronwire.FireRecord
	spec     cronwire.Spec // when it fired
	position *list.Element // in its pending list
	refused  bool          // an attempt to publish it has failed
}

// pendingList is the schedules that have a pending occurrence for one partition.
type pendingList struct {
	entries list.List // of *entry, in the order of their tickets; never empty
	refusal string    // of the last attempt to publish
}

// addPending makes o the schedule's pending occurrence, which has fired but is not known to be published. It joins the
// end of its partition's pending list, because occurrences must be published in the order of their tickets.
func (t *Table) addPending(e *entry, o *occurrence) {
	if t.pendingLists == nil {
		t.pendingLists = make(map[uint32]*pendingList)
	}
	if t.pendingLists[o.Partition] == nil {
		t.pendingLists[o.Partition] = new(pendingList)
	}
	e.pending, o.position = o, t.pendingLists[o.Partition].entries.PushBack(e)
}

// dropPending forgets the pending occurrence of a schedule, if it has one.
func (t *Table) dropPending(e *entry) {
	o := e.pending
	if o == nil {
		return
	}
	pending := t.pendingLists[o.Partition]
	pending.entries.Remove(o.position)
	if pending.entries.Len() == 0 {
		delete(t.pendingLists, o.Partition)
	}
	e.pending = nil
}

// Targets lists the partitions that have pending occurrences.
func (t *Table) Targets() []uint32 { return slices.Sorted(maps.Keys(t.pendingLists)) }

// Batch returns the frames of the oldest pending occurrences of a partition, in the order of their tickets, and the
// last of these tickets. A partition accepts only rising tickets, so no occurrence may be left out.
func (t *Table) Batch(partition uint32) (frames []byte, last uint64, err error) {
	pending := t.pendingLists[partition]
	if pending == nil {
		return nil, 0, nil
	}
	for at := pending.entries.Front(); at != nil && len(frames) < batchBytes; at = at.Next() {
		o := at.Value.(*entry).pending
		f, err := o.frame()
		if err != nil {
			return nil, 0, err
		}
		frames, last = append(frames, f...), o.Ticket
	}
	return frames, last, nil
}

// Published is told that a partition has stored the occurrences up to the ticket last. They are no longer pending, so
// their schedules can fire again.
func (t *Table) Published(partition uint32, last uint64) {
	for t.pendingLists[partition] != nil {
		e := t.pendingLists[partition].entries.Front().Value.(*entry)
		if e.pending.Ticket > last {
			return
		}
		t.dropPending(e)
		t.saved.noteChange(e.Spec.Name)
		t.changed(e)
	}
}

// Refused records why a partition did not accept its pending occurrences, which then shows as the problem of their
// schedules. It reports whether any of those occurrences had not been refused before.
func (t *Table) Refused(partition uint32, why string) (first bool) {
	pending := t.pendingLists[partition]
	if pending == nil {
		return false
	}
	pending.refusal = why
	for at := pending.entries.Back(); at != nil; at = at.Prev() {
		e := at.Value.(*entry)
		if e.pending.refused { // and so are all before it
			break
		}
		e.pending.refused, first = true, true
		t.recount(e)
	}
	return first
}

// frame builds the message of an occurrence: the schedule's message, with headers that name the schedule and the time.
// Its ticket lets the target partition recognize a repeat.
func (o *occurrence) frame() (f protocol.Frame, err error) {
	added := [][2]string{{cronwire.HeaderName, o.Name}, {cronwire.HeaderTime, formatTime(o.Time)}}
	if o.Skipped > 0 {
		added = append(added, [2]string{cronwire.HeaderSkipped, strconv.FormatUint(o.Skipped, 10)})
	}
	spec, _ := cronwire.FromStored(o.spec)
	headers := protocol.Headers(spec.Headers)
	for _, h := range added {
		if headers, err = headers.Append(h[0], []byte(h[1])); err != nil {
			return nil, err
		}
	}
	b := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagTicket, Ticket: o.Ticket}}
	if o.spec.Lane != protocol.LaneNormal {
		b.Prelude.Flags, b.Prelude.Lane = b.Prelude.Flags|protocol.FlagLane, o.spec.Lane
	}
	var key, value []byte
	if o.spec.HasKey {
		key = []byte(o.spec.Key)
	}
	if o.spec.HasValue {
		value = []byte(o.spec.Value)
	}
	if err := b.Add(key, value, headers); err != nil {
		return nil, err
	}
	return b.Seal(), nil
}

// MessageSize is the most that a message of the schedule can count against a topic's max_message_bytes.
func MessageSize(spec *cronwire.Spec) int {
	const lengths, timeAndCount = 3 * 3, len("2006-01-02T15:04:05Z") + 10
	return spec.Size() + lengths + len(cronwire.HeaderName+cronwire.HeaderTime+cronwire.HeaderSkipped) + len(spec.Name) + timeAndCount
}

// CheckSize refuses a schedule whose messages could exceed limit, the topic's max_message_bytes.
func CheckSize(spec *cronwire.Spec, limit uint64) error {
	if size := uint64(MessageSize(spec)); size > limit {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "message of a schedule, with the broker's headers",
			Actual: size, Limit: limit, Setting: "max_message_bytes"}
	}
	return nil
}

func formatTime(ns uint64) string { return time.Unix(0, int64(ns)).UTC().Format(time.RFC3339) }
