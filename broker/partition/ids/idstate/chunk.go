package idstate

import (
	"encoding/binary"
	"errors"
	"math"
	"math/bits"
)

// Entries expire in order, so a large table is saved as a sequence of chunks that never change. A chunk has the
// cancellations of tickets in earlier chunks, and then the next entries:
//
//	count uvarint | count × ( ticket with its marks u64 ) |
//	any number of ( ID hash 12 bytes | content hash u32 | position varint | time varint )
//
// A position is the difference from the previous one. It is rotated left by markBits, so that the marks are its lowest
// bits. A time is the difference from the previous one, in ns, and the first from Chunk.Time. That time is not in the
// chunk, so the owner can restate it after the wall clock was set.
const (
	markBits = 3

	cancelBytes     = 8
	usualEntryBytes = 18
)

var errChunk = errors.New("idtable: invalid chunk")

// Chunk describes an encoded chunk.
type Chunk struct {
	Entries int
	Time    int64 // of its first entry
}

// Saved is how many of the oldest entries are in chunks.
func (t *Table) Saved() int { return t.saved }

// UnsavedBytes estimates the size of what is not in chunks.
func (t *Table) UnsavedBytes() int {
	return (t.Len()-t.saved)*usualEntryBytes + len(t.cancelled)*cancelBytes
}

// ForgetChunks makes all entries unsaved.
func (t *Table) ForgetChunks() { t.saved, t.cancelled = 0, nil }

// CutChunk appends the next chunk of a checkpoint to dst, with about size bytes of the unsaved cancellations and
// entries, and counts those as saved. It must not be called while IDs are pending.
func (t *Table) CutChunk(dst []byte, size int) ([]byte, Chunk) {
	cancels := min(len(t.cancelled), max(1, size/cancelBytes))
	start := len(dst)
	dst = appendCancels(dst, t.cancelled[:cancels])
	t.cancelled = append([]Position(nil), t.cancelled[cancels:]...)
	dst, chunk := t.appendUnsaved(dst, start+size)
	t.saved += chunk.Entries
	return dst, chunk
}

// AppendRest appends all unsaved cancellations and entries to dst in the format of a chunk. Unlike CutChunk, it leaves
// them unsaved, so that a later chunk has them again. It must not be called while IDs are pending.
func (t *Table) AppendRest(dst []byte) ([]byte, Chunk) {
	return t.appendUnsaved(appendCancels(dst, t.cancelled), math.MaxInt)
}

func appendCancels(dst []byte, tickets []Position) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(tickets)))
	for _, ticket := range tickets {
		dst = binary.BigEndian.AppendUint64(dst, uint64(ticket))
	}
	return dst
}

// appendUnsaved encodes the entries that no chunk has yet, oldest first, until dst has end bytes. Positions and times
// are stored as differences, as the top of this file describes. It does not count the entries as saved.
func (t *Table) appendUnsaved(dst []byte, end int) (_ []byte, chunk Chunk) {
	var previous uint64
	var previousTime int64
	for n := t.entries.head + number(t.saved); n != t.entries.end() && len(dst) < end; n++ {
		f, at := t.entries.fingerprint(n), t.entries.time(n)
		if chunk.Entries == 0 {
			chunk.Time, previousTime = at, at
		}
		position := bits.RotateLeft64(uint64(t.entries.position(n)), markBits)
		dst = binary.BigEndian.AppendUint32(append(dst, f.id[:]...), f.content)
		dst = binary.AppendVarint(dst, int64(position-previous))
		dst = binary.AppendVarint(dst, at-previousTime)
		previous, previousTime = position, at
		chunk.Entries++
	}
	return dst, chunk
}

// Loader fills an empty table from its chunks, in order.
type Loader struct {
	Table *Table
	Skip  int // entries at the start of the first chunk that had expired when it was last saved

	// Recall converts a stored time to one of the table, and reports whether an entry of that time is still wanted.
	Recall func(stored int64) (at int64, wanted bool)
}

// Load adds a chunk of a checkpoint to the table: it applies the cancellations of earlier entries, and then enters the
// chunk's own, without those at the start that have expired. first is the time of the chunk's first entry. saved says
// that the chunk came from CutChunk, so that its content need not be saved again; only the last one may lack that.
func (l *Loader) Load(b []byte, first int64, saved bool) error {
	t := l.Table
	cancels, n := binary.Uvarint(b)
	if n <= 0 || cancels > uint64(len(b)-n)/cancelBytes {
		return errChunk
	}
	// The chunk begins with its cancellations.
	for b = b[n:]; cancels > 0; cancels-- {
		ticket := Position(binary.BigEndian.Uint64(b))
		t.Cancel(ticket.Number(), ticket&freed != 0)
		b = b[cancelBytes:]
	}
	// The entries follow. Each has its position and time as differences from the entry before.
	position, stored := uint64(0), first
	for read := 0; len(b) > 0; read++ {
		if read%prefetchEntries == 0 && t.Len() > 0 {
			t.prefetch(b)
		}
		f, moved, passed, rest, ok := cutEntry(b)
		if !ok {
			return errChunk
		}
		b, position, stored = rest, position+uint64(moved), stored+passed
		at, wanted := l.Recall(stored)
		if l.Skip > 0 {
			l.Skip--
		} else if wanted || t.Len() > 0 { // only a prefix may be left out, because chunks are matched by counting
			t.put(f, Position(bits.RotateLeft64(position, -markBits)), at)
		}
	}
	if saved {
		t.saved, t.cancelled = t.Len(), nil
	}
	return nil
}

// prefetchEntries is how many slots a Loader fetches at once.
const prefetchEntries = 32

// prefetch reads the slots of the next entries of a chunk. Each is a cache miss in a large index, and the processor
// overlaps these reads, whereas it waits for each search in turn.
func (t *Table) prefetch(b []byte) {
	var slots [prefetchEntries]*slot
	count := 0
	for ; count < len(slots); count++ {
		f, _, _, rest, ok := cutEntry(b)
		if !ok {
			break
		}
		tag := t.index.tagOf(&f)
		slots[count], b = tag.shard.slots.at(tag.shard.home(tag.hash)), rest
	}
	var sum uint16
	for _, s := range slots[:count] {
		sum += s.hash
	}
	t.index.prefetched = sum
}

// cutEntry decodes the first entry of b: a fingerprint and two varints. ok is false if b is too short or malformed.
func cutEntry(b []byte) (f Fingerprint, position, time int64, rest []byte, ok bool) {
	const fingerprintBytes = 16
	if len(b) < fingerprintBytes {
		return f, 0, 0, nil, false
	}
	f = Fingerprint{ID(b), binary.BigEndian.Uint32(b[12:])}
	b = b[fingerprintBytes:]
	position, n := binary.Varint(b)
	if n <= 0 {
		return f, 0, 0, nil, false
	}
	time, m := binary.Varint(b[n:])
	if m <= 0 {
		return f, 0, 0, nil, false
	}
	return f, position, time, b[n+m:], true
}
