package txnidstate

import (
	"math"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// AppendSnapshot appends the table's checkpoint section, or nothing if it is empty. The idle IDs are in the order of
// their eviction.
//
//	count u32 | count × ( entry | count u32 | count × target )
func (t *Table) AppendSnapshot(dst []byte) []byte {
	if t.Len() == 0 {
		return dst
	}
	dst = txn.AppendU32(dst, uint32(t.Len()))
	for e := t.idle.Front(); e != nil; e = e.Next() {
		dst = e.Value.(*holder).appendSnapshot(dst)
	}
	for _, h := range t.open {
		dst = h.appendSnapshot(dst)
	}
	return dst
}

func (h *holder) appendSnapshot(dst []byte) []byte {
	dst = h.Entry.AppendTo(dst)
	dst = txn.AppendU32(dst, uint32(len(h.targets)))
	for _, to := range h.targets {
		dst = txn.AppendTarget(dst, to)
	}
	return dst
}

// Restore replaces the table with what AppendSnapshot appended.
func (t *Table) Restore(src []byte) error {
	*t = Table{}
	f := protocol.FieldsOf(src)
	for range f.Count(math.MaxInt32, minSizeEntry+4) {
		var e Entry
		e.decode(&f)
		h := t.put(&e)
		for range f.Count(MaxPartitions, txn.MinTarget) {
			t.addTarget(h, txn.ReadTarget(&f))
		}
	}
	return f.Done("checkpoint of transactional IDs")
}
