package idstate

import (
	"hash/maphash"
	"unsafe"
)

const (
	minSlots = 16

	// An index with splitAt entries is divided into manyShards. Each shard is resized alone, so no append waits for
	// work that grows with the table. The shards are merged again below mergeAt.
	manyShards = 1024
	splitAt    = 32 << 10
	mergeAt    = 24 << 10
)

// index finds entries by their IDs. It is a hash table with linear probing, in one or many shards.
type index struct {
	shards []shard
	slots  int // of all shards
	seed   maphash.Seed

	prefetched uint16 // keeps the compiler from removing the reads of prefetch
}

type shard struct {
	slots slots
	used  int
}

// slot points at an entry. It holds part of the hash, so resizing and most misses do not touch the entries. The number
// is in two halves, because alignment would otherwise pad the slot to 8 bytes.
type slot struct {
	hash      uint16 // 0 = the slot is free
	low, high uint16
}

func (s *slot) free() bool     { return s.hash == 0 }
func (s *slot) number() number { return number(s.high)<<16 | number(s.low) }

// tag is the hash of an ID: its shard, and what its slot stores.
type tag struct {
	shard *shard
	hash  uint16
}

func (x *index) bytes() int {
	return x.slots*int(unsafe.Sizeof(slot{})) + len(x.shards)*int(unsafe.Sizeof(shard{}))
}

// tagOf hashes an ID into its shard and the 16 bits that its slot stores, which are never 0 since that marks a free
// slot. The hash has a random seed, so that a client cannot choose IDs that collide.
func (x *index) tagOf(f *Fingerprint) tag {
	hash := maphash.Bytes(x.seed, f.id[:])
	return tag{&x.shards[int(hash>>16)&(len(x.shards)-1)], max(1, uint16(hash))}
}

// home is the slot at which the search for a hash starts.
func (s *shard) home(hash uint16) int { return int(hash) * s.slots.len >> 16 }

// next is the slot after i.
func (s *shard) next(i int) int { return (i + 1) & (s.slots.len - 1) }

// find returns the slot that points at the ID f, or else the free slot where fill can enter it. Since the caller may do
// that next, find first creates the index, splits it into shards or grows the shard, as needed. q has the entries that
// the slots point at.
func (x *index) find(q *entries, f *Fingerprint) (*slot, tag) {
	if x.shards == nil {
		x.seed = maphash.MakeSeed()
		x.reshard(q, 1)
	} else if len(x.shards) == 1 && q.count >= splitAt {
		x.reshard(q, manyShards)
	}
	t := x.tagOf(f)
	s := t.shard
	x.makeRoom(s)
	i := s.home(t.hash)
	for ; !s.slots.at(i).free(); i = s.next(i) {
		if s.slots.at(i).hash == t.hash && q.fingerprint(s.slots.at(i).number()).id == f.id {
			break
		}
	}
	return s.slots.at(i), t
}

// fill points a slot that find has returned at entry n.
func (x *index) fill(s *slot, t tag, n number) {
	if s.free() {
		t.shard.used++
	}
	*s = slot{t.hash, uint16(n), uint16(n >> 16)}
}

// remove frees the slot of entry n, unless a later entry took it over. It moves the following slots back, so that no
// search ends early.
func (x *index) remove(q *entries, n number) {
	t := x.tagOf(q.fingerprint(n))
	s := t.shard
	free := s.home(t.hash)
	for !s.slots.at(free).free() && s.slots.at(free).number() != n {
		free = s.next(free)
	}
	if s.slots.at(free).free() {
		return
	}
	mask := s.slots.len - 1
	for i := s.next(free); !s.slots.at(i).free(); i = s.next(i) {
		// A slot may move back only if the free one is not before its home, where a search for it begins.
		if (i-s.home(s.slots.at(i).hash))&mask >= (i-free)&mask {
			*s.slots.at(free), free = *s.slots.at(i), i
		}
	}
	*s.slots.at(free) = slot{}
	s.used--
	if s.slots.len > minSlots && s.used*10 < s.slots.len*3 { // give memory back when less than 30% is used
		x.resize(s, s.slots.len/2)
	}
}

// makeRoom keeps a shard at most 75% full after one more entry.
func (x *index) makeRoom(s *shard) {
	if s.used >= s.slots.len/4*3 {
		x.resize(s, max(minSlots, 2*s.slots.len))
	}
}

// resize moves the entries of a shard into a new array of size slots.
func (x *index) resize(s *shard, size int) {
	old := s.slots
	s.slots = newSlots(size)
	x.slots += size - old.len
	for moved := range old.used {
		s.insert(moved)
	}
	old.release()
}

// insert stores the slot of an ID that the shard lacks.
func (s *shard) insert(added slot) {
	i := s.home(added.hash)
	for !s.slots.at(i).free() {
		i = s.next(i)
	}
	*s.slots.at(i) = added
}

// merge joins the shards into one when the table has shrunk below mergeAt, because many nearly empty shards waste
// memory.
func (x *index) merge(q *entries) {
	if len(x.shards) > 1 && q.count < mergeAt {
		x.reshard(q, 1)
	}
}

// reshard distributes the slots over count shards.
func (x *index) reshard(q *entries, count int) {
	old := x.shards
	x.shards, x.slots = make([]shard, count), 0
	for i := range x.shards {
		x.makeRoom(&x.shards[i])
	}
	for _, from := range old {
		for moved := range from.slots.used {
			to := x.tagOf(q.fingerprint(moved.number())).shard
			x.makeRoom(to)
			to.insert(moved)
			to.used++
		}
	}
}
