package client

import (
	"hash/maphash"
	"unsafe"
)

// This file is the map of a Table. Filling a built-in map takes several times as long as reading the topic, because
// it allocates each key and value, and moves and hashes the keys again whenever it grows. Here rows never move, bytes
// are copied into shared slabs, and only an index of integers grows. Nothing is removed in place: when half of the
// memory is dead, the rest is copied.

const (
	rowsPerPage = 1024
	maxSlab     = 256 << 10 // bytes
	minSweep    = 1 << 20   // dead bytes that are worth a copy
)

// tableRow is the latest record of a key.
type tableRow[T any] struct {
	key       string
	value     T
	time      uint64 // when the record was appended
	held      uint32 // bytes of the value that are in a slab
	partition uint16
	present   bool // false after a tombstone, or a value that could not be decoded
}

// rowChange is what a record makes of its key. The zero value deletes it.
type rowChange[T any] struct {
	value   T
	held    uint32
	present bool
	err     error // why the value could not be decoded
}

// tableRows maps keys to rows.
//
// Ownership: one writer. Bounds: dead memory is at most as much as the rest, or minSweep.
type tableRows[T any] struct {
	pages       [][]tableRow[T]
	count       int // rows
	present     int // rows with a value
	undecodable map[string]error

	// index uses linear probing, and is at most half full. A slot has the key's hash above the row's number plus one.
	index []uint64
	seed  maphash.Seed

	slab     []byte // the unused end of the newest slab
	used     int    // bytes of all rows, keys and held values
	replaced int    // of those, the values that no row has any more
	deleted  int    // of those, the rows without a value, and their keys
}

func newTableRows[T any]() *tableRows[T] {
	return &tableRows[T]{index: make([]uint64, 16), seed: maphash.MakeSeed(), undecodable: map[string]error{}}
}

func (r *tableRows[T]) at(i int) *tableRow[T] { return &r.pages[i/rowsPerPage][i%rowsPerPage] }

// find returns the row of a key, or nil.
func (r *tableRows[T]) find(key string) *tableRow[T] {
	row, _ := r.probe(key, r.hash(key))
	return row
}

func (r *tableRows[T]) hash(key string) uint64 { return maphash.String(r.seed, key) >> 32 }

// probe returns the row of a key, or else the free slot for it.
func (r *tableRows[T]) probe(key string, hash uint64) (row *tableRow[T], free *uint64) {
	mask := uint64(len(r.index) - 1)
	for i := hash & mask; ; i = (i + 1) & mask {
		slot := r.index[i]
		if slot == 0 {
			return nil, &r.index[i]
		}
		if slot>>32 != hash {
			continue
		}
		if row := r.at(int(uint32(slot)) - 1); row.key == key {
			return row, nil
		}
	}
}

// obtain returns the row of a key, and adds one without a value if there is none. It does not keep key.
func (r *tableRows[T]) obtain(key string) *tableRow[T] {
	if 2*r.count >= len(r.index) {
		r.growIndex()
	}
	hash := r.hash(key)
	row, free := r.probe(key, hash)
	if row != nil {
		return row
	}
	if r.count%rowsPerPage == 0 {
		r.pages = append(r.pages, make([]tableRow[T], 0, min(r.count, rowsPerPage))) // a small table stays small
	}
	owned := r.allocate(len(key))
	copy(owned, key)
	page := &r.pages[len(r.pages)-1]
	*page = append(*page, tableRow[T]{key: viewString(owned)})
	r.count++
	*free = hash<<32 | uint64(r.count)
	row = r.at(r.count - 1)
	r.used += row.size()
	r.deleted += row.size()
	return row
}

// size returns the bytes of the row and its key.
func (row *tableRow[T]) size() int { return int(unsafe.Sizeof(*row)) + len(row.key) }

func (r *tableRows[T]) growIndex() {
	grown := make([]uint64, 2*len(r.index))
	mask := uint64(len(grown) - 1)
	for _, slot := range r.index {
		if slot == 0 {
			continue
		}
		i := slot >> 32 & mask
		for grown[i] != 0 {
			i = (i + 1) & mask
		}
		grown[i] = slot
	}
	r.index = grown
}

// apply makes the change that a record stands for, unless another partition had a later record of the key. It
// reports whether another partition had one at all.
func (r *tableRows[T]) apply(rec *Record, change rowChange[T]) (split bool) {
	known := r.count
	row := r.obtain(viewString(rec.Key))
	partition := uint16(rec.Partition)
	split = r.count == known && partition != row.partition
	isOlder := rec.Timestamp < row.time || rec.Timestamp == row.time && partition < row.partition
	if split && isOlder {
		r.replaced += int(change.held)
		return split
	}
	r.replaced += int(row.held)
	row.value, row.held, row.time, row.partition = change.value, change.held, rec.Timestamp, partition
	r.setPresent(row, change.present)
	if change.err != nil {
		r.undecodable[string(rec.Key)] = change.err
	} else if len(r.undecodable) > 0 {
		delete(r.undecodable, row.key)
	}
	return split
}

func (r *tableRows[T]) setPresent(row *tableRow[T], present bool) {
	switch {
	case present && !row.present:
		r.present++
		r.deleted -= row.size()
	case !present && row.present:
		r.present--
		r.deleted += row.size()
	}
	row.present = present
}

// hold sets *value to a copy of b in a slab, and returns its size. T must be []byte.
func (r *tableRows[T]) hold(value *T, b []byte) uint32 {
	owned := r.allocate(len(b))
	copy(owned, b)
	r.used += len(b)
	*any(value).(*[]byte) = owned
	return uint32(len(b))
}

// allocate returns n bytes that are never used again for anything else, so that applications may keep them.
func (r *tableRows[T]) allocate(n int) []byte {
	if n == 0 || n > maxSlab/16 {
		return make([]byte, n)
	}
	if n > len(r.slab) {
		r.slab = make([]byte, min(r.used+n, maxSlab))
	}
	b := r.slab[:n:n]
	r.slab = r.slab[n:]
	return b
}

// swept returns r, or a copy without its dead memory if there is much of that. The rows of deleted keys stay unless all
// partitions have caught up, because one that is behind may still have an older value.
func (r *tableRows[T]) swept(caughtUp bool) *tableRows[T] {
	dead := r.replaced
	if caughtUp {
		dead += r.deleted
	}
	if dead < max(minSweep, r.used/2) {
		return r
	}
	fresh := newTableRows[T]()
	fresh.undecodable = r.undecodable
	for i := range r.count {
		old := r.at(i)
		if !old.present && caughtUp {
			continue
		}
		row := fresh.obtain(old.key)
		row.value, row.time, row.partition = old.value, old.time, old.partition
		if old.held > 0 {
			row.held = fresh.hold(&row.value, *any(&old.value).(*[]byte))
		}
		fresh.setPresent(row, old.present)
	}
	return fresh
}

// viewString returns b as a string without copying it. b must not change while the string is in use.
func viewString(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }
