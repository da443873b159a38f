package flowstate

import (
	"maps"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/txn"
)

func (l *lineage) parentOrNone() uint64 {
	if l == nil {
		return flow.NoBatch
	}
	return l.parent
}

// appendRedrives appends the callbacks of reopened batches, the lineages, the dead steps and their copies. Without any, as
// below metadata level 6, it appends nothing.
//
//	count u32 | count × ( parent u64 | callback u64 ) |
//	count u32 | count × ( parent u64 | outer u64 | cancelled str ) |
//	count u32 | count × ( offset u64 | fingerprint u64 | callbackOf u64 | at u64 | batch u64 | next u64 | withheld u8 | cancelled str ) |
//	count u32 | count × ( base u64 | end u64 )
func (t *Table) appendRedrives(dst []byte) []byte {
	var reopened []uint64
	for parent, b := range t.open {
		if b.CallbackAt != 0 {
			reopened = append(reopened, parent)
		}
	}
	if len(reopened) == 0 && t.DeadSteps() == 0 {
		return dst
	}
	slices.Sort(reopened)
	dst = txn.AppendU32(dst, uint32(len(reopened)))
	for _, parent := range reopened {
		dst = txn.AppendU64(dst, parent, t.open[parent].CallbackAt)
	}
	dst = txn.AppendU32(dst, uint32(len(t.dead.lineages)))
	for _, parent := range slices.Sorted(maps.Keys(t.dead.lineages)) { // an outer batch precedes its inner ones
		l := t.dead.lineages[parent]
		dst = txn.AppendU64(dst, parent, l.outer.parentOrNone())
		dst = protocol.AppendStr(dst, l.cancelled)
	}
	dst = txn.AppendU32(dst, uint32(t.DeadSteps()))
	for place := t.dead.order.Front(); place != nil; place = place.Next() {
		for _, s := range place.Value.(*equalSteps).steps {
			dst = txn.AppendU64(dst, s.Offset, s.Fingerprint, s.CallbackOf, uint64(s.at), s.batch.parentOrNone(), s.next)
			dst = append(dst, bit.Of[uint8](s.withheld))
			dst = protocol.AppendStr(dst, s.cancelled)
		}
	}
	return appendRanges(dst, t.dead.copies)
}

// restoreRedrives reads what appendRedrives appended.
func (t *Table) restoreRedrives(f *protocol.Fields) {
	for range f.Count(math.MaxInt32, 16) {
		b, callback := t.open[f.U64()], f.U64()
		if b != nil {
			b.CallbackAt = callback
			t.addEntry(b, flow.Range{Base: callback, End: callback + 1})
			t.exposed = append(t.exposed, b)
		}
	}
	d := &t.dead
	for range f.Count(math.MaxInt32, 18) {
		d.addLineage(&lineage{parent: f.U64(), outer: d.lineages[f.U64()], cancelled: f.Str()})
	}
	for range f.Count(MaxDeadSteps, 51) {
		death := flow.Death{Offset: f.U64(), Fingerprint: f.U64(), CallbackOf: f.U64()}
		d.add(&deadStep{Death: death, at: int64(f.U64()), batch: d.lineages[f.U64()], next: f.U64(), withheld: f.U8() != 0, cancelled: f.Str()})
	}
	d.copies = readRanges(f)
}
