// Package offset holds each group's committed offset and owner for each partition in memory. It is built from the
// OFFSET and OWNER records of the logs.
package offset

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"sort"
	"strings"
	"sync"

	"github.com/cespare/xxhash/v2"
)

// None as State.Committed means that the group has never committed in the partition.
const None = ^uint64(0)

// shards is the number of locks; a power of two.
const shards = 256

// Table holds all groups in all partitions of a broker. Entries have this key:
//
//	length u16 | group | topic id u64 | partition u32        shard = xxhash64(key) & 255
//
// The length prefix makes keys unambiguous.
//
// Ownership: safe for concurrent use. A commit or fetch takes only the lock of one shard.
//
// Bounds: about 160 bytes plus twice the group's name for each group in each partition. A group without an offset or
// owner costs nothing. The caller limits their number.
type Table struct {
	shards [shards]shard

	mu     sync.Mutex
	names  map[string][]topicEntries // guarded by mu: each group's entry counts, sorted by topic
	sorted []string                  // guarded by mu: the keys of names; nil after they have changed
}

// topicEntries is the number of a group's entries in one topic.
type topicEntries struct {
	topic uint64
	n     int
}

// shard holds the entries whose key hashes have the same low byte.
type shard struct {
	mu      sync.Mutex
	entries map[string]*Entry // guarded by mu; nil before the first
}

// NewTable returns an empty table.
func NewTable() *Table {
	return &Table{names: make(map[string][]topicEntries)}
}

// State is a group's committed offset and owner in one partition.
type State struct {
	Committed uint64 // the group's next offset to read, or None
	Epoch     uint32 // owner epoch under which that was committed
	Owner     Owner
}

// Owner is what the newest OWNER record says.
type Owner struct {
	Member   uint64 // 0 = none
	Epoch    uint32 // 0 = there is no record
	Instance string
}

// Entry is one group in one partition. After Drop it stays valid, but can no longer be found.
type Entry struct {
	// immutable
	shard *shard
	key   string

	next *Entry // guarded by the partition's mu; a removed entry keeps its value

	state State // guarded by the shard's mu
}

// Group is the name of the group.
func (e *Entry) Group() string { return e.key[2 : 2+int(binary.BigEndian.Uint16([]byte(e.key[:2])))] }

// State returns the entry's current state.
func (e *Entry) State() State {
	e.shard.mu.Lock()
	defer e.shard.mu.Unlock()
	return e.state
}

// Commit sets the group's committed offset.
func (e *Entry) Commit(offset uint64, epoch uint32) {
	e.shard.mu.Lock()
	e.state.Committed, e.state.Epoch = offset, epoch
	e.shard.mu.Unlock()
}

// Own sets the owner.
func (e *Entry) Own(o Owner) {
	e.shard.mu.Lock()
	e.state.Owner = o
	e.shard.mu.Unlock()
}

// Partition is the groups of one partition.
//
// Ownership: safe for concurrent use.
type Partition struct {
	// immutable
	table *Table
	id    [12]byte

	mu    sync.Mutex
	first *Entry // guarded by mu
	n     int    // guarded by mu
}

// Partition returns a new, empty set of groups for a partition.
func (t *Table) Partition(topic uint64, number uint32) *Partition {
	p := &Partition{table: t}
	binary.BigEndian.PutUint64(p.id[:], topic)
	binary.BigEndian.PutUint32(p.id[8:], number)
	return p
}

// maxKey is the maximum key length. A longer group name is a bug in the caller.
const maxKey = 2 + 255 + 12

// key writes the key of a group into buf.
func (p *Partition) key(buf *[maxKey]byte, group string) []byte {
	binary.BigEndian.PutUint16(buf[:], uint16(len(group)))
	n := 2 + copy(buf[2:maxKey-len(p.id)], group)
	if n != 2+len(group) {
		panic("offset: group name is too long")
	}
	return buf[:n+copy(buf[n:], p.id[:])]
}

// Get returns a group's state.
//
// Bounds: no allocation.
func (p *Partition) Get(group string) State {
	if e := p.Find(group); e != nil {
		return e.State()
	}
	return State{Committed: None}
}

// Find returns the entry of a group, nil when there is none.
//
// Bounds: no allocation.
func (p *Partition) Find(group string) *Entry {
	var buf [maxKey]byte
	key := p.key(&buf, group)
	s := &p.table.shards[xxhash.Sum64(key)&(shards-1)]
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.entries[string(key)]
}

// Obtain returns a group's entry, creating it if there are fewer than limit entries. It returns nil if the limit is
// reached.
func (p *Partition) Obtain(group string, limit int) *Entry {
	if e := p.Find(group); e != nil {
		return e
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if e := p.Find(group); e != nil {
		return e
	}
	if p.n >= limit {
		return nil
	}
	var buf [maxKey]byte
	key := string(p.key(&buf, group))
	e := &Entry{key: key, next: p.first, state: State{Committed: None}, shard: &p.table.shards[xxhash.Sum64String(key)&(shards-1)]}
	p.first = e
	p.n++
	e.shard.mu.Lock()
	if e.shard.entries == nil {
		e.shard.entries = make(map[string]*Entry)
	}
	e.shard.entries[key] = e
	e.shard.mu.Unlock()
	p.count(e.Group(), 1)
	return e
}

// count adds n to the number of partitions of this topic in which a group has an entry. The table keeps those counts,
// so that it can list the groups and their topics without visiting every partition. A topic whose count reaches 0 is
// dropped, and so is a group without topics; a group that comes or goes invalidates the sorted list of names.
func (p *Partition) count(group string, n int) {
	t, topic := p.table, binary.BigEndian.Uint64(p.id[:])
	t.mu.Lock()
	defer t.mu.Unlock()
	topics, known := t.names[group]
	i, found := slices.BinarySearchFunc(topics, topic, func(e topicEntries, id uint64) int { return cmp.Compare(e.topic, id) })
	switch {
	case !found:
		topics = slices.Insert(topics, i, topicEntries{topic, n})
	case topics[i].n+n == 0:
		topics = slices.Delete(topics, i, i+1)
	default:
		topics[i].n += n
		return
	}
	if !known || len(topics) == 0 {
		t.sorted = nil
	}
	if len(topics) == 0 {
		delete(t.names, group)
	} else {
		t.names[strings.Clone(group)] = topics // cloned, so that the map does not keep the entry's key in memory
	}
}

// Len is the number of groups.
func (p *Partition) Len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.n
}

// Entries lists the groups of the partition.
func (p *Partition) Entries() []*Entry {
	p.mu.Lock()
	defer p.mu.Unlock()
	list := make([]*Entry, 0, p.n)
	for e := p.first; e != nil; e = e.next {
		list = append(list, e)
	}
	return list
}

// Remove forgets one group of the partition.
func (p *Partition) Remove(group string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for at := &p.first; *at != nil; at = &(*at).next {
		e := *at
		if e.Group() != group {
			continue
		}
		*at = e.next
		p.n--
		e.shard.mu.Lock()
		delete(e.shard.entries, e.key)
		e.shard.mu.Unlock()
		p.count(group, -1)
		return
	}
}

// Drop removes all groups of the partition, when it is deleted or reloaded.
func (p *Partition) Drop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for e := p.first; e != nil; e = e.next {
		e.shard.mu.Lock()
		delete(e.shard.entries, e.key)
		e.shard.mu.Unlock()
		p.count(e.Group(), -1)
	}
	p.first, p.n = nil, 0
}

// Groups lists the names of all groups, sorted.
func (t *Table) Groups() []string { return t.GroupsAfter("", math.MaxInt) }

// GroupsAfter lists, sorted, the first n names of groups that follow after. It sorts only if a group was added or
// removed.
func (t *Table) GroupsAfter(after string, n int) []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.sorted == nil {
		t.sorted = slices.Sorted(maps.Keys(t.names))
	}
	rest := t.sorted[sort.Search(len(t.sorted), func(i int) bool { return t.sorted[i] > after }):]
	return append([]string{}, rest[:min(len(rest), n)]...)
}

// TopicsOf lists the IDs of the topics in which a group has an entry.
func (t *Table) TopicsOf(group string) (ids []uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range t.names[group] {
		ids = append(ids, e.topic)
	}
	return ids
}
