package idtable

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
	slots []slot // its length is a power of two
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

// tagOf is seeded at random, so that a client cannot choose IDs that share a slot.
func (x *index) tagOf(f *Fingerprint) tag {
	hash := maphash.Bytes(x.seed, f.id[:])
	return tag{&x.shards[int(hash>>16)&(len(x.shards)-1)], max(1, uint16(hash))}
}

// home is the slot at which the search for a hash starts.
func (s *shard) home(hash uint16) int { return int(hash) * len(s.slots) >> 16 }

// next is the slot after i.
func (s *shard) next(i int) int { return (i + 1) & (len(s.slots) - 1) }

// find returns the slot of an ID, or the free slot for it. It makes room for one more entry first.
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
	for ; !s.slots[i].free(); i = s.next(i) {
		if s.slots[i].hash == t.hash && q.fingerprint(s.slots[i].number()).id == f.id {
			break
		}
	}
	return &s.slots[i], t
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
	for !s.slots[free].free() && s.slots[free].number() != n {
		free = s.next(free)
	}
	if s.slots[free].free() {
		return
	}
	mask := len(s.slots) - 1
	for i := s.next(free); !s.slots[i].free(); i = s.next(i) {
		if (i-s.home(s.slots[i].hash))&mask >= (i-free)&mask {
			s.slots[free], free = s.slots[i], i
		}
	}
	s.slots[free] = slot{}
	s.used--
	if len(s.slots) > minSlots && s.used*10 < len(s.slots)*3 {
		x.resize(s, len(s.slots)/2)
	}
}

// makeRoom keeps a shard at most 75% full after one more entry.
func (x *index) makeRoom(s *shard) {
	if s.used >= len(s.slots)/4*3 {
		x.resize(s, max(minSlots, 2*len(s.slots)))
	}
}

func (x *index) resize(s *shard, size int) {
	old := s.slots
	s.slots = make([]slot, size)
	x.slots += size - len(old)
	for _, moved := range old {
		if !moved.free() {
			s.insert(moved)
		}
	}
}

// insert stores the slot of an ID that the shard lacks.
func (s *shard) insert(added slot) {
	i := s.home(added.hash)
	for !s.slots[i].free() {
		i = s.next(i)
	}
	s.slots[i] = added
}

// merge returns to one shard if few entries are left.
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
		for _, moved := range from.slots {
			if moved.free() {
				continue
			}
			to := x.tagOf(q.fingerprint(moved.number())).shard
			x.makeRoom(to)
			to.insert(moved)
			to.used++
		}
	}
}
