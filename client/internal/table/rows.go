// Package table is the map of a client.Table.
//
// Filling a built-in map takes several times as long as reading the topic, because it allocates each key and value, and
// moves and hashes the keys again whenever it grows. Here bytes are copied into shared slabs, and only an index of
// integers grows. Nothing is removed in place: when half of the memory is dead, the rest is copied.
package table

import (
	"hash/maphash"
	"slices"
	"strings"
	"time"
	"unsafe"

	"github.com/millrace-mq/millrace/client/internal/wire"
)

const (
	rowsPerPage = 1024
	maxSlab     = 256 << 10 // bytes
	minSweep    = 1 << 20   // dead bytes that are worth a copy
)

// entry is a row: the latest record of a key.
type entry[T any] struct {
	key       string
	value     T
	time      uint64 // when the record was appended
	held      uint32 // bytes of the value that are in a slab
	expiry    uint32 // its position in Rows.expiries plus one; 0 = it does not expire
	partition uint16
	present   bool // false after a tombstone, or a value that could not be decoded
}

// Change is what a record makes of its key. The zero value deletes it.
type Change[T any] struct {
	Value    T
	Present  bool
	Err      error  // why the value could not be decoded
	ExpireAt uint64 // ns since 1970; 0 = never

	held uint32
}

// Rows maps keys to rows.
//
// Ownership: one writer. Bounds: dead memory is at most as much as the rest, or minSweep.
type Rows[T any] struct {
	pages       [][]entry[T]
	count       int // rows
	present     int // rows with a value
	undecodable map[string]error
	expiries    expiries[T]
	clock       func() time.Time

	// index uses linear probing, and is at most half full. A slot has the key's hash above the row's number plus one.
	index []uint64
	seed  maphash.Seed

	slab     []byte // the unused end of the newest slab
	used     int    // bytes of all rows, keys and held values
	replaced int    // of those, the values that no row has any more
	deleted  int    // of those, the rows without a value, and their keys
}

// NewRows returns an empty map, whose keys expire by the clock.
func NewRows[T any](clock func() time.Time) *Rows[T] {
	return &Rows[T]{index: make([]uint64, 16), seed: maphash.MakeSeed(), undecodable: map[string]error{}, clock: clock}
}

func (r *Rows[T]) now() uint64 { return uint64(r.clock().UnixNano()) }

// Get returns the value of a key, and whether there is one.
func (r *Rows[T]) Get(key string) (value T, ok bool) {
	if row := r.find(key); row != nil && row.present && !r.expired(row) {
		return row.value, true
	}
	return value, false
}

// Len returns the number of keys that have a value.
func (r *Rows[T]) Len() int {
	if len(r.expiries) == 0 {
		return r.present
	}
	return r.present - r.expiries.countPresent(0, r.now())
}

// Count returns the number of rows, with or without a value. A row keeps its number.
func (r *Rows[T]) Count() int { return r.count }

// Row returns the row with a number below Count. ok is false if it has no value.
func (r *Rows[T]) Row(i int) (key string, value T, ok bool) {
	row := r.at(i)
	return row.key, row.value, row.present && !r.expired(row)
}

// Undecodable returns a new map of the keys whose latest value could not be decoded.
func (r *Rows[T]) Undecodable() map[string]error {
	list := make(map[string]error, len(r.undecodable))
	for key, err := range r.undecodable {
		if row := r.find(key); row == nil || !r.expired(row) {
			list[key] = err
		}
	}
	return list
}

// CountUndecodable returns at least the length of Undecodable.
func (r *Rows[T]) CountUndecodable() int { return len(r.undecodable) }

func (r *Rows[T]) at(i int) *entry[T] { return &r.pages[i/rowsPerPage][i%rowsPerPage] }

// find returns the row of a key, or nil.
func (r *Rows[T]) find(key string) *entry[T] {
	row, _ := r.probe(key, r.hash(key))
	return row
}

func (r *Rows[T]) hash(key string) uint64 { return maphash.String(r.seed, key) >> 32 }

// probe returns the row of a key, or else the free slot for it.
func (r *Rows[T]) probe(key string, hash uint64) (found *entry[T], free *uint64) {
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
func (r *Rows[T]) obtain(key string) *entry[T] {
	if 2*r.count >= len(r.index) {
		r.growIndex()
	}
	hash := r.hash(key)
	row, free := r.probe(key, hash)
	if row != nil {
		return row
	}
	if r.count%rowsPerPage == 0 {
		r.pages = append(r.pages, make([]entry[T], 0, min(r.count, rowsPerPage))) // a small table stays small
	}
	owned := r.allocate(len(key))
	copy(owned, key)
	page := &r.pages[len(r.pages)-1]
	if len(*page) == cap(*page) {
		r.growPage(page)
	}
	*page = append(*page, entry[T]{key: viewString(owned)})
	r.count++
	*free = hash<<32 | uint64(r.count)
	row = r.at(r.count - 1)
	r.used += row.size()
	r.deleted += row.size()
	return row
}

// growPage makes room in the first page, which is the only one whose rows ever move.
func (r *Rows[T]) growPage(page *[]entry[T]) {
	*page = slices.Grow(*page, 1)
	for i := range *page {
		if row := &(*page)[i]; row.expiry != 0 {
			r.expiries[row.expiry-1].row = row
		}
	}
}

// size returns the bytes of the row and its key.
func (r *entry[T]) size() int { return int(unsafe.Sizeof(*r)) + len(r.key) }

func (r *Rows[T]) growIndex() {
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

// Apply makes the change that a record stands for, unless another partition had a later record of the key. It
// reports whether another partition had one at all.
func (r *Rows[T]) Apply(rec *wire.Record, change Change[T]) (split bool) {
	known := r.count
	row := r.obtain(viewString(rec.Key))
	partition := uint16(rec.Partition)
	split = r.count == known && partition != row.partition
	isOlder := rec.Timestamp < row.time || rec.Timestamp == row.time && partition < row.partition
	if split && isOlder {
		r.replaced += int(change.held)
		return split
	}
	row.time, row.partition = rec.Timestamp, partition
	r.change(row, change)
	r.dropExpired()
	return split
}

// change replaces the value of a row.
func (r *Rows[T]) change(row *entry[T], to Change[T]) {
	r.replaced += int(row.held)
	row.value, row.held = to.Value, to.held
	r.setPresent(row, to.Present)
	r.expiries.set(row, to.ExpireAt)
	if to.Err != nil {
		r.undecodable[strings.Clone(row.key)] = to.Err // the key must not keep its slab
	} else if len(r.undecodable) > 0 {
		delete(r.undecodable, row.key)
	}
}

func (r *Rows[T]) setPresent(row *entry[T], present bool) {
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

// Bytes returns the change that gives a key a copy of b. T must be []byte.
func (r *Rows[T]) Bytes(b []byte) (change Change[T]) {
	change.Present = true
	change.held = r.hold(&change.Value, b)
	return change
}

// hold sets *value to a copy of b in a slab, and returns its size. T must be []byte.
func (r *Rows[T]) hold(value *T, b []byte) uint32 {
	owned := r.allocate(len(b))
	copy(owned, b)
	r.used += len(b)
	*any(value).(*[]byte) = owned
	return uint32(len(b))
}

// allocate returns n bytes that are never used again for anything else, so that applications may keep them.
func (r *Rows[T]) allocate(n int) []byte {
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

// Swept returns r, or a copy without its dead memory if there is much of that. The rows of deleted keys stay unless all
// partitions have caught up, because one that is behind may still have an older value.
func (r *Rows[T]) Swept(caughtUp bool) *Rows[T] {
	dead := r.replaced
	if caughtUp {
		dead += r.deleted
	}
	if dead < max(minSweep, r.used/2) {
		return r
	}
	fresh := NewRows[T](r.clock)
	fresh.undecodable = r.undecodable
	for i := range r.count {
		old := r.at(i)
		if !old.present && old.expiry == 0 && caughtUp {
			continue
		}
		row := fresh.obtain(old.key)
		row.value, row.time, row.partition = old.value, old.time, old.partition
		if old.held > 0 {
			row.held = fresh.hold(&row.value, *any(&old.value).(*[]byte))
		}
		fresh.setPresent(row, old.present)
		fresh.expiries.set(row, r.expiries.of(old))
	}
	return fresh
}

// viewString returns b as a string without copying it. b must not change while the string is in use.
func viewString(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }
