package idtable

import "hash/maphash"

// The index uses linear probing. A slot holds its own hash, so resizing and most misses do not touch the entries.

// hash is seeded at random, so that a client cannot choose IDs that share a slot. It is never 0.
func (t *Table) hash(f Fingerprint) uint32 { return uint32(maphash.Bytes(t.seed, f.id[:])) | 1<<31 }

// find returns the slot of an ID, or the free slot for it. It makes room for one more entry first.
func (t *Table) find(f Fingerprint) (slot int, hash uint32) {
	if t.slots == nil {
		t.seed, t.slots = maphash.MakeSeed(), make([]uint64, minSlots)
	} else if t.Len() >= len(t.slots)/4*3 {
		t.resize(2 * len(t.slots))
	}
	hash = t.hash(f)
	mask := len(t.slots) - 1
	for slot = t.home(hash); t.slots[slot] != 0; slot = (slot + 1) & mask {
		if s := t.slots[slot]; uint32(s>>32) == hash && t.entry(uint32(s)).id == f.id {
			break
		}
	}
	return slot, hash
}

// home is the slot at which the search for a hash starts.
func (t *Table) home(hash uint32) int { return int(hash & uint32(len(t.slots)-1)) }

// unindex frees the slot of entry n, unless a later entry took it over. It moves the following slots back, so that
// no search ends early.
func (t *Table) unindex(n uint32) {
	hash, mask := t.hash(t.entry(n).Fingerprint), len(t.slots)-1
	free := t.home(hash)
	for ; t.slots[free] != uint64(hash)<<32|uint64(n); free = (free + 1) & mask {
		if t.slots[free] == 0 {
			return
		}
	}
	for i := (free + 1) & mask; t.slots[i] != 0; i = (i + 1) & mask {
		if (i-t.home(uint32(t.slots[i]>>32)))&mask >= (i-free)&mask {
			t.slots[free], free = t.slots[i], i
		}
	}
	t.slots[free] = 0
}

// shrink keeps the index at least 30% full, and releases all memory of an empty table.
func (t *Table) shrink() {
	if t.count == 0 {
		*t = Table{}
		return
	}
	size := len(t.slots)
	for size > minSlots && t.Len() < size/10*3 {
		size /= 2
	}
	if size < len(t.slots) {
		t.resize(size)
	}
}

func (t *Table) resize(size int) {
	old := t.slots
	t.slots = make([]uint64, size)
	for _, s := range old {
		if s == 0 {
			continue
		}
		i := t.home(uint32(s >> 32))
		for t.slots[i] != 0 {
			i = (i + 1) & (size - 1)
		}
		t.slots[i] = s
	}
}
