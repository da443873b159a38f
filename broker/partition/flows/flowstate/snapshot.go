package flowstate

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/txn"
)

func parentOf(b *Batch) uint64 {
	if b == nil {
		return flow.NoBatch
	}
	return b.Parent
}

// AppendSnapshot appends the table. The batches are in the order of their parents, so an owner precedes its inner batches.
//
//	count u32 | count × ( parent u64 | owner u64 | stage u8 | reason str | size u32 | callback | parts | members ) |
//	count u32 | count × ( topic u64 | partition u32 | serial u64 | messages u64 | job u64 | batch u64 ) |
//	optional: what appendRedrives appends
//	parts, members = count u32 | count × ( base u64 | end u64 )
func (t *Table) AppendSnapshot(dst []byte) []byte {
	dst = txn.AppendU32(dst, uint32(len(t.open)))
	for _, parent := range slices.Sorted(maps.Keys(t.open)) {
		b := t.open[parent]
		dst = protocol.AppendStr(append(txn.AppendU64(dst, parent, parentOf(b.owner)), uint8(b.Stage)), b.Reason)
		dst = append(txn.AppendU32(dst, uint32(len(b.Callback))), b.Callback...)
		dst = appendRanges(appendRanges(dst, b.Parts), b.members)
	}
	dst = txn.AppendU32(dst, uint32(len(t.arrivals)))
	for _, serial := range slices.Sorted(maps.Keys(t.arrivals)) {
		a := t.arrivals[serial]
		dst = txn.AppendU32(txn.AppendU64(dst, a.Source.Topic), a.Source.Partition)
		dst = txn.AppendU64(dst, serial, a.Messages, a.job, parentOf(a.batch))
	}
	return t.appendRedrives(dst)
}

func appendRanges(dst []byte, list flow.Ranges) []byte {
	dst = txn.AppendU32(dst, uint32(len(list)))
	for _, r := range list {
		dst = txn.AppendU64(dst, r.Base, r.End)
	}
	return dst
}

func readRanges(f *protocol.Fields) (list flow.Ranges) {
	for range f.Count(math.MaxInt32, 16) {
		list = append(list, flow.Range{Base: f.U64(), End: f.U64()})
	}
	return list
}

// Restore reads what AppendSnapshot appended.
func Restore(src []byte) (*Table, error) {
	t, f := new(Table), protocol.FieldsOf(src)
	for range f.Count(math.MaxInt32, 31) {
		b := &Batch{Layout: flow.Layout{Parent: f.U64()}}
		owner := t.open[f.U64()]
		b.Stage, b.Reason = Stage(f.U8()), f.Str()
		b.Callback = bytes.Clone(f.Take(int(f.U32())))
		b.Parts = readRanges(&f)
		for _, r := range readRanges(&f) {
			t.addMembers(b, r)
		}
		if b.Stage == Running {
			if _, err := protocol.CheckStored(b.Callback, protocol.MaxDataFrame); err != nil {
				return nil, err
			}
		}
		if b.Stage == Called && b.Reason != "" {
			t.barred = append(t.barred, b)
		}
		t.insert(b, owner)
		t.enterOrder(b, owner)
	}
	for range f.Count(math.MaxInt32, 44) {
		s := Output{Source: txn.Source{Topic: f.U64(), Partition: f.U32()}, Serial: f.U64(), Messages: f.U64()}
		t.expect(f.U64(), s, t.open[f.U64()])
	}
	if f.More() {
		t.restoreRedrives(&f)
	}
	// A callback is a member of two batches, and its owner may have joined it with its neighbors.
	t.index = splitOverlaps(t.index)
	t.restoreOrder()
	return t, f.Done("checkpoint of batches")
}

// splitOverlaps returns the index sorted, with its entries cut at each other's boundaries. The binary search in
// overlapping needs ascending ends, which an entry that contains another would break. It also corrects each batch's
// count of entries.
func splitOverlaps(index []entry) []entry {
	var cuts []uint64
	for _, e := range index {
		cuts = append(cuts, e.Base, e.End)
	}
	slices.Sort(cuts)
	cuts = slices.Compact(cuts)
	var split []entry
	for _, e := range index {
		e.batch.entries--
		for i, _ := slices.BinarySearch(cuts, e.Base); cuts[i] < e.End; i++ {
			e.batch.entries++
			split = append(split, entry{flow.Range{Base: cuts[i], End: cuts[i+1]}, e.batch})
		}
	}
	slices.SortFunc(split, func(a, b entry) int { return cmp.Compare(a.Base, b.Base) })
	return split
}
