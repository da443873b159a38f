package check

import (
	"cmp"
	"slices"
)

// Batch is a range of a partition that a member of a consumer group processed.
type Batch struct {
	Member    int
	Partition uint32
	Epoch     uint32
	First     uint64
	Values    []string
	Committed bool // a commit of its end was answered
}

func (b *Batch) end() uint64 { return b.First + uint64(len(b.Values)) }

// Group checks the batches of a group that has read a whole topic. Each member's batches must be in the order of
// their arrival.
func Group(batches []Batch, final Contents) (found Violations) {
	batches = slices.Clone(batches)
	slices.SortStableFunc(batches, func(a, b Batch) int { return cmp.Compare(a.Epoch, b.Epoch) })
	for i, values := range final {
		partition := uint32(i)
		var previous *Batch
		var processed, committed uint64
		for i := range batches {
			b := &batches[i]
			if b.Partition != partition {
				continue
			}
			if b.end() > uint64(len(values)) || !slices.Equal(b.Values, values[b.First:b.end()]) {
				found.add("a group reads what is stored", partition, b.First, "member %d got other values", b.Member)
			}
			if b.First > processed {
				found.add("a group skips nothing", partition, processed, "epoch %d continues at %d", b.Epoch, b.First)
			}
			if b.First < committed {
				found.add("an answered commit survives", partition, b.First, "epoch %d reads this after a commit of %d", b.Epoch, committed)
			}
			if previous != nil && previous.Epoch == b.Epoch && previous.Member != b.Member {
				found.add("an epoch has one owner", partition, b.First, "members %d and %d have epoch %d", previous.Member, b.Member, b.Epoch)
			}
			previous, processed = b, max(processed, b.end())
			if b.Committed {
				committed = b.end()
			}
		}
		if processed < uint64(len(values)) {
			found.add("a group skips nothing", partition, processed, "the partition ends at %d", len(values))
		}
	}
	return found
}
