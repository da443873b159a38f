package cronstate

import (
	"iter"
	"slices"
	"sort"
	"strings"
)

// maxChunk bounds the entries that an insertion or removal moves.
const maxChunk = 256

// byName is the entries in the order of their names, in chunks that are never empty.
type byName struct {
	chunks [][]*entry
	len    int
}

// search returns the chunk and the place in it at which a name is, or belongs. There is at least one chunk.
func (l *byName) search(name string) (chunk, i int, found bool) {
	chunk = sort.Search(len(l.chunks)-1, func(c int) bool { return l.chunks[c+1][0].Spec.Name > name })
	i, found = slices.BinarySearchFunc(l.chunks[chunk], name, func(e *entry, name string) int { return strings.Compare(e.Spec.Name, name) })
	return chunk, i, found
}

// get returns nil if there is no such entry.
func (l *byName) get(name string) *entry {
	if l.len == 0 {
		return nil
	}
	if c, i, found := l.search(name); found {
		return l.chunks[c][i]
	}
	return nil
}

// insert adds an entry whose name is not in the list yet. A chunk that grows beyond maxChunk is split in two, so that
// later insertions stay cheap.
func (l *byName) insert(e *entry) {
	l.len++
	if l.len == 1 {
		l.chunks = [][]*entry{{e}}
		return
	}
	c, i, _ := l.search(e.Spec.Name)
	chunk := slices.Insert(l.chunks[c], i, e)
	l.chunks[c] = chunk
	if len(chunk) > maxChunk {
		half := len(chunk) / 2
		l.chunks = slices.Replace(l.chunks, c, c+1, slices.Clone(chunk[:half]), slices.Clone(chunk[half:]))
	}
}

// remove deletes an entry of the list.
func (l *byName) remove(e *entry) {
	c, i, _ := l.search(e.Spec.Name)
	l.len--
	l.chunks[c] = slices.Delete(l.chunks[c], i, i+1)
	if len(l.chunks[c]) == 0 {
		l.chunks = slices.Delete(l.chunks, c, c+1)
	}
}

// after returns the entries whose names follow one; with the empty name, all.
func (l *byName) after(name string) iter.Seq[*entry] {
	return func(yield func(*entry) bool) {
		if l.len == 0 {
			return
		}
		c, i, found := l.search(name)
		if found {
			i++
		}
		for ; c < len(l.chunks); c, i = c+1, 0 {
			for _, e := range l.chunks[c][i:] {
				if !yield(e) {
					return
				}
			}
		}
	}
}
