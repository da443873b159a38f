package cron

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/internal/message/cronwire"
	"github.com/millrace-mq/millrace/protocol"
)

// AppendSnapshot encodes the table for a checkpoint.
//
//	ticket u64 | count u32 | count × ( CRON record | index u64 | fireIndex u64 | last u64 | fired u64 | skipped u64 |
//	gap u64 | pending u8 | if pending: CRON_FIRE record | spec )
func (t *Table) AppendSnapshot(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(cronwire.AppendU64s(dst, t.ticket), uint32(t.Len()))
	for e := range t.byName.after("") {
		dst = cronwire.AppendU64s(e.Record.AppendTo(dst), e.index, e.fireIndex, e.last, e.fired, e.skipped, e.gap)
		if o := e.pending; o != nil {
			dst = o.spec.AppendTo(o.FireRecord.AppendTo(append(dst, 1)))
		} else {
			dst = append(dst, 0)
		}
	}
	return dst
}

// Restore replaces the table with a snapshot.
func (t *Table) Restore(b []byte) error {
	f := protocol.FieldsOf(b)
	t.Reset()
	t.ticket = f.U64()
	pending := make(map[*occurrence]*entry)
	for range f.Count(cronwire.MaxSchedules, 1) {
		r := cronwire.ReadRecord(&f)
		r.Removed = false
		t.Apply(&r, f.U64())
		e := t.byName.get(r.Spec.Name)
		e.fireIndex, e.last, e.fired, e.skipped, e.gap = f.U64(), f.U64(), f.U64(), f.U64(), f.U64()
		if f.U8() != 0 {
			o := &occurrence{FireRecord: cronwire.ReadFireRecord(&f), spec: cronwire.ReadSpec(&f)}
			if o.spec == e.Spec { // share its texts
				o.spec = e.Spec
			}
			pending[o] = e
		}
	}
	for _, o := range slices.SortedFunc(maps.Keys(pending), func(a, b *occurrence) int { return cmp.Compare(a.Ticket, b.Ticket) }) {
		t.dropPending(pending[o]) // a damaged snapshot may repeat a name
		t.addPending(pending[o], o)
		t.changed(pending[o])
	}
	return f.Done("recurring schedules of a checkpoint")
}
