package idstate

const (
	blockEntries = 184 // as many as fit in blockBytes
	blockBytes   = 4096
	wideBytes    = 1536 // the allocator's size for a wide column
)

// number identifies an entry. Numbers rise by one with each entry, and wrap around.
type number uint32

// column holds one value for each entry of a block. Neighbors have similar positions and times, so a column stores the
// distance from its first value, and becomes wide only when one does not fit.
type column[Narrow uint16 | uint32] struct {
	wide   *[blockEntries]uint64 // nil = narrow holds the values
	base   uint64
	narrow [blockEntries]Narrow
}

func (c *column[Narrow]) get(i int) uint64 {
	if c.wide != nil {
		return c.wide[i]
	}
	return c.base + uint64(c.narrow[i])
}

// set stores the value of the block's entry i. If its distance from the base does not fit the narrow type, the whole
// column is converted to 64-bit values. set then returns 1, and otherwise 0, for the caller's count of memory.
func (c *column[Narrow]) set(i int, value uint64) (widened int) {
	if c.wide == nil {
		distance := value - c.base
		if uint64(Narrow(distance)) == distance {
			c.narrow[i] = Narrow(distance)
			return 0
		}
		wide := new([blockEntries]uint64)
		for j := range wide {
			wide[j] = c.get(j)
		}
		c.wide, widened = wide, 1
	}
	c.wide[i] = value
	return widened
}

// block holds consecutive entries. One takes 22 bytes; 8 more if the block spans over 4 s, and 8 more if it mixes
// offsets and tickets, or has a cancelled one.
type block struct {
	positions    column[uint16]
	times        column[uint32] // ns
	fingerprints [blockEntries]Fingerprint
}

func (b *block) wideColumns() (n int) {
	if b.positions.wide != nil {
		n++
	}
	if b.times.wide != nil {
		n++
	}
	return n
}

// entries is the queue of a table's entries, oldest first.
type entries struct {
	blocks  []*block
	dropped int    // entries of the first block that have left
	head    number // of the oldest entry
	count   int
	wide    int // columns
}

func (q *entries) bytes() int { return len(q.blocks)*blockBytes + q.wide*wideBytes }

// end is the number of the next entry.
func (q *entries) end() number { return q.head + number(q.count) }

// rank is how many entries precede n.
func (q *entries) rank(n number) int { return int(n - q.head) }

func (q *entries) locate(n number) (*block, int) {
	at := q.dropped + q.rank(n)
	return q.blocks[at/blockEntries], at % blockEntries
}

func (q *entries) fingerprint(n number) *Fingerprint {
	b, i := q.locate(n)
	return &b.fingerprints[i]
}

func (q *entries) position(n number) Position {
	b, i := q.locate(n)
	return Position(b.positions.get(i))
}

func (q *entries) time(n number) int64 {
	b, i := q.locate(n)
	return int64(b.times.get(i))
}

// setPosition stores the offset or ticket of a new entry. The first entry of a block sets the base from which the
// others are stored as distances.
func (q *entries) setPosition(n number, p Position) {
	b, i := q.locate(n)
	if i == 0 {
		b.positions.base = uint64(p)
	}
	q.wide += b.positions.set(i, uint64(p))
}

// markPosition adds marks to the position of an entry.
func (q *entries) markPosition(n number, marks Position) {
	b, i := q.locate(n)
	q.wide += b.positions.set(i, b.positions.get(i)|uint64(marks))
}

// setTime stores the time of a new entry. The first entry of a block sets the base from which the others are stored as
// distances.
func (q *entries) setTime(n number, at int64) {
	b, i := q.locate(n)
	if i == 0 {
		b.times.base = uint64(at)
	}
	q.wide += b.times.set(i, uint64(at))
}

// push appends an entry for an ID, and returns its number. Its position and time are set later, once the message's
// append has succeeded.
func (q *entries) push(f Fingerprint) number {
	if q.dropped+q.count == len(q.blocks)*blockEntries {
		q.blocks = append(q.blocks, new(block))
	}
	n := q.end()
	*q.fingerprint(n) = f
	q.count++
	return n
}

// dropNewest undoes push.
func (q *entries) dropNewest() {
	q.count--
	if last := len(q.blocks) - 1; q.dropped+q.count == last*blockEntries {
		q.blocks[last] = nil
		q.blocks = q.blocks[:last]
	}
}

// dropOldest removes the first entry, and frees its block once all entries of that are gone.
func (q *entries) dropOldest() {
	q.head++
	q.count--
	q.dropped++
	if q.dropped == blockEntries {
		q.wide -= q.blocks[0].wideColumns()
		q.blocks[0] = nil
		q.blocks = q.blocks[1:]
		q.dropped = 0
	}
}
