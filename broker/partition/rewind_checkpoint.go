package partition

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// saveReplays appends the checkpoint section of rewinds.
//
//	any number of ( generation u32 | part )
//	part = historyEnd | requested | kind u8 | value | from | waits u8 | began | floor | replayed | end | letters |
//	       any number of ( base | end ), each u64 unless stated
func (st *state) saveReplays(dst []byte) []byte {
	for _, generation := range slices.Sorted(maps.Keys(st.queues)) {
		q := st.queues[generation]
		// The queue has passed its unfinished jobs, so neither a backfill nor the filter needs that list again.
		if !q.awaitsMessages() && q.machine.End() >= q.rewinds.unfinishedEnd() {
			q.rewinds.unfinished = nil
		}
		historyEnd, _ := q.machine.History()
		hasHistory := historyEnd > q.machine.Floor()
		if hasHistory || q.rewinds.requested != 0 || q.rewinds.began != 0 {
			dst = checkpoint.AppendPart(binary.BigEndian.AppendUint32(dst, generation), q.appendReplay)
		}
	}
	return dst
}

// appendReplay encodes the state of the queue's rewind for a checkpoint.
func (q *queueState) appendReplay(dst []byte) []byte {
	w := &q.rewinds
	historyEnd, _ := q.machine.History()
	dst = appendU64s(dst, historyEnd, w.requested)
	dst = append(dst, uint8(w.to.Kind))
	dst = appendU64s(dst, w.to.Value, w.from)
	dst = append(dst, bit.Of[uint8](w.waits))
	dst = appendU64s(dst, w.began, w.floor, w.replayed, w.end, uint64(w.letters))
	for _, r := range w.unfinished {
		dst = appendU64s(dst, r.Base, r.End)
	}
	return dst
}

// restoreReplays restores from a checkpoint each queue's rewind: the request that may still be waiting, and the range
// that is being replayed. saveReplays describes the format. The time at which the wait began is not stored, so it
// counts from now.
func (st *state) restoreReplays(b []byte) error {
	const fixedBytes, rangeBytes = 74, 16
	for c := (checkpoint.Reader{Rest: b}); len(c.Rest) > 0; {
		q := st.queues[c.U32()]
		part := c.Part()
		if q == nil || c.Bad || len(part) < fixedBytes || (len(part)-fixedBytes)%rangeBytes != 0 {
			return checkpoint.ErrFormat
		}
		f, w := protocol.FieldsOf(part), &q.rewinds
		q.machine.SetHistory(f.U64())
		w.requested = f.U64()
		w.to = protocol.Position{Kind: protocol.PositionKind(f.U8()), Value: f.U64()}
		w.from, w.waits = f.U64(), f.U8() != 0
		w.waitsFrom = st.part.rt.Clock.Steady()
		w.began, w.floor, w.replayed, w.end, w.letters = f.U64(), f.U64(), f.U64(), f.U64(), int64(f.U64())
		for range (len(part) - fixedBytes) / rangeBytes {
			w.unfinished = append(w.unfinished, flow.Range{Base: f.U64(), End: f.U64()})
		}
	}
	return nil
}

// saveInheritances appends the checkpoint section of what replays have taken over from the earlier state of their queues.
//
//	any number of ( generation u32 | part with the repeats | part with the deaths )
//	repeat = base | end
//	death  = base | end | since | mark | first delivery | last delivery | attempts u32 | kept u8 | part with the reason |
//	         part with the holder, each u64 unless stated
func (st *state) saveInheritances(dst []byte) []byte {
	for _, generation := range slices.Sorted(maps.Keys(st.queues)) {
		q := st.queues[generation]
		q.forgetDeaths()
		_, hasRepeats := q.nextRepeat(0)
		if hasRepeats || len(q.rewinds.deaths) > 0 {
			dst = binary.BigEndian.AppendUint32(dst, generation)
			dst = checkpoint.AppendPart(dst, q.appendRepeats)
			dst = checkpoint.AppendPart(dst, q.rewinds.deaths.appendTo)
		}
	}
	return dst
}

// appendRepeats encodes for a checkpoint the ranges of jobs that a rewind delivers again although they had finished.
// Withdrawing the rewind takes exactly those out of the queue.
func (q *queueState) appendRepeats(dst []byte) []byte {
	for base, end := range q.machine.Repeats(0, math.MaxUint64) {
		dst = appendU64s(dst, base, end)
	}
	return dst
}

// appendTo encodes for a checkpoint the messages that were dying when a rewind began.
func (list deaths) appendTo(dst []byte) []byte {
	for _, d := range list {
		m := &d.first
		dst = appendU64s(dst, m.Offset, d.end, uint64(d.since), m.Mark, uint64(m.FirstDelivery), uint64(m.LastDelivery))
		dst = binary.BigEndian.AppendUint32(dst, uint32(m.Attempts))
		dst = append(dst, bit.Of[uint8](d.kept))
		for _, text := range []string{m.Reason, m.Holder} {
			dst = checkpoint.AppendPart(dst, func(b []byte) []byte { return append(b, text...) })
		}
	}
	return dst
}

// restoreInheritances restores from a checkpoint what rewound queues have kept from before their rewinds: which
// replayed jobs had already finished, and which were still waiting for their dead letters. saveInheritances describes
// the format.
func (st *state) restoreInheritances(b []byte) error {
	for c := (checkpoint.Reader{Rest: b}); len(c.Rest) > 0; {
		q := st.queues[c.U32()]
		repeats := checkpoint.Reader{Rest: c.Part()}
		dying := checkpoint.Reader{Rest: c.Part()}
		if q == nil || c.Bad {
			return checkpoint.ErrFormat
		}
		for len(repeats.Rest) > 0 && !repeats.Bad {
			q.machine.AddRepeats(repeats.U64(), repeats.U64())
		}
		for len(dying.Rest) > 0 && !dying.Bad {
			q.rewinds.deaths = append(q.rewinds.deaths, readDeath(&dying))
		}
		if repeats.Bad || dying.Bad {
			return checkpoint.ErrFormat
		}
		q.oweLetters()
	}
	return nil
}

// readDeath decodes from a checkpoint one range of messages that were waiting for their dead letters when a rewind
// began. deaths.appendTo writes it.
func readDeath(c *checkpoint.Reader) death {
	d := death{first: queue.Dying{Offset: c.U64()}, end: c.U64(), since: int64(c.U64())}
	m := &d.first
	m.Mark, m.FirstDelivery, m.LastDelivery = c.U64(), int64(c.U64()), int64(c.U64())
	m.Attempts, d.kept = uint16(c.U32()), c.U8() != 0
	m.Reason, m.Holder = string(c.Part()), string(c.Part())
	return d
}

func appendU64s(dst []byte, values ...uint64) []byte {
	for _, v := range values {
		dst = binary.BigEndian.AppendUint64(dst, v)
	}
	return dst
}
