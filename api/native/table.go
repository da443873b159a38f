package native

import "sync"

// maxEntries bounds a Table.
const maxEntries = 4096

// Table keeps state that spreads requests evenly, and whose loss does no other harm. When it is full, a new entry
// replaces an arbitrary one. The zero value is empty. It is safe for concurrent use.
type Table[K comparable, V any] struct {
	mu      sync.Mutex
	entries map[K]*V
	made    uint32
}

// Get returns the entry of a key. A new one is passed to init with the number of entries that were made before it, so
// that a key which is often replaced need not start at the same place each time.
func (t *Table[K, V]) Get(key K, init func(v *V, serial uint32)) *V {
	t.mu.Lock()
	defer t.mu.Unlock()
	if v := t.entries[key]; v != nil {
		return v
	}
	if t.entries == nil {
		t.entries = map[K]*V{}
	}
	// A full table drops an arbitrary entry, which bounds its memory whatever keys clients send.
	for old := range t.entries {
		if len(t.entries) < maxEntries {
			break
		}
		delete(t.entries, old)
	}
	v := new(V)
	init(v, t.made)
	t.entries[key], t.made = v, t.made+1
	return v
}

// Find returns the entry of a key, or nil.
func (t *Table[K, V]) Find(key K) *V {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.entries[key]
}
