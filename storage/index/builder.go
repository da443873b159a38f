package index

import "errors"

// Builder makes the bytes of an index from the frames of its segment, in memory: a
// segment of 4 GiB has an index of 6 MiB. What it makes is the same, byte for byte, as what
// the appends made.
type Builder struct {
	x    *Index
	last int64 // pos of the last entry
}

// NewBuilder begins the index that belongs to p.
func NewBuilder(p Place) *Builder {
	x := &Index{place: p, writable: true}
	b := make([]byte, startSize)
	p.putHeader(b)
	x.view.Store(&b)
	return &Builder{x: x}
}

// Frame is told of the next frame; e.Flags are those that it gives to its block. Errors: none but
// those of memory that cannot be taken.
func (b *Builder) Frame(e Entry) error {
	if b.x.count.Load() == 0 || e.Pos-b.last >= BlockBytes {
		if err := b.x.Reserve(1); err != nil {
			return err
		}
		b.x.Add(e)
		b.last = e.Pos
	} else if e.Flags != 0 {
		b.x.OrFlags(e.Flags)
	}
	return nil
}

// Write writes the index file, in place of the one that is there.
//
// Durability: with sync the content is durable; its name is not.
func (b *Builder) Write(sync bool) error {
	if err := b.x.place.remove(); err != nil {
		return err
	}
	f, err := b.x.place.FS.Create(b.x.place.Name)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(b.x.Bytes(), 0)
	if err == nil && sync {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// Built is what was built, in memory.
func (b *Builder) Built() *Index { return b.x }

// Map returns what was built, mapped from its file, or from memory when the disk does not
// take it. size is that of the segment.
func (b *Builder) Map(size int64, writable bool) *Index {
	if b.Write(false) == nil {
		if x, err := b.x.place.Open(size, writable); err == nil {
			return x
		}
	}
	return b.x
}
