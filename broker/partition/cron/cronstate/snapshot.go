package cronstate

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
)

// AppendSnapshot encodes the table for a checkpoint.
//
//	ticket u64 | count u32 | count × ( CRON record | index u64 | fireIndex u64 | last u64 | fired u64 | skipped u64 |
//	gap u64 | pending u8 | if pending: CRON_FIRE record | spec )
func (t *Table) AppendSnapshot(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(cronwire.AppendU64s(dst, t.ticket), uint32(t.Len()))
	for e := range t.byName.after("") {
		dst = e.appendTo(dst)
	}
	return dst
}

// appendTo encodes a schedule for a checkpoint, with its counters and any occurrence that is still to be published.
func (e *entry) appendTo(dst []byte) []byte {
	dst = cronwire.AppendU64s(e.Record.AppendTo(dst), e.index, e.fireIndex, e.last, e.fired, e.skipped, e.gap)
	if o := e.pending; o != nil {
		return o.spec.AppendTo(o.FireRecord.AppendTo(append(dst, 1)))
	}
	return append(dst, 0)
}

// Restore replaces the table with a snapshot.
func (t *Table) Restore(b []byte) error {
	f := protocol.FieldsOf(b)
	l := t.NewLoader()
	ticket := f.U64()
	for range f.Count(cronwire.MaxSchedules, 1) {
		l.readEntry(cronwire.ReadRecord(&f), &f)
	}
	l.finish(ticket)
	return f.Done("recurring schedules of a checkpoint")
}

// Loader restores a table.
type Loader struct {
	table   *Table
	pending map[*entry]*occurrence // they enter their pending lists last, in the order of their tickets
}

// NewLoader empties the table and returns its loader.
func (t *Table) NewLoader() *Loader {
	t.Reset()
	return &Loader{table: t, pending: make(map[*entry]*occurrence)}
}

// readEntry reads what follows a schedule's record, and replaces any schedule of that name.
func (l *Loader) readEntry(r cronwire.Record, f *protocol.Fields) {
	l.remove(r.Spec.Name)
	r.Removed = false
	l.table.Apply(&r, f.U64())
	e := l.table.byName.get(r.Spec.Name)
	e.fireIndex, e.last, e.fired, e.skipped, e.gap = f.U64(), f.U64(), f.U64(), f.U64(), f.U64()
	if f.U8() != 0 {
		o := &occurrence{FireRecord: cronwire.ReadFireRecord(f), spec: cronwire.ReadSpec(f)}
		if o.spec == e.Spec { // share its texts
			o.spec = e.Spec
		}
		l.pending[e] = o
	}
}

func (l *Loader) remove(name string) {
	if e := l.table.byName.get(name); e != nil {
		delete(l.pending, e)
		l.table.remove(e)
	}
}

// finish completes the table after all entries are read. It enters the pending occurrences in the order of their
// tickets, which is the order in which they must be published.
func (l *Loader) finish(ticket uint64) {
	t := l.table
	t.ticket = max(t.ticket, ticket)
	byTicket := func(a, b *entry) int { return cmp.Compare(l.pending[a].Ticket, l.pending[b].Ticket) }
	for _, e := range slices.SortedFunc(maps.Keys(l.pending), byTicket) {
		t.addPending(e, l.pending[e])
		t.changed(e)
	}
}
