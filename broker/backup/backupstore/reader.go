package backupstore

import (
	"context"
	"io"
	"slices"
	"sort"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// View is the files at a point.
type View struct {
	Point
	Selection
	Files map[string]*Content // by key
}

// apply computes the files that the record r changes, and puts them in pending, where nil means removed. It leaves v as
// it is, because the record may not lead to a usable point.
func (v *View) apply(pending map[string]*Content, from *chain, r *record) error {
	for _, c := range r.Changes {
		// A change without a name removes the file.
		if c.Name == "" {
			pending[c.Key] = nil
			continue
		}
		before, changed := pending[c.Key]
		if !changed {
			before = v.Files[c.Key]
		}
		f := &Content{chain: from, Data: c.Data, Size: int64(len(c.Data))}
		if before != nil && c.Append {
			*f = *before
		}
		pending[c.Key] = f
		f.Name = c.Name
		for _, e := range c.Extents {
			f.pieces = append(f.pieces, piece{&r.Objects[e.Object], f.Size, e.Sum, int32(e.Pos), int32(e.Size)})
			f.Size += e.Size
		}
		if f.Size != c.Size || len(f.Data) > 0 && len(f.pieces) > 0 {
			return from.damage(r.name(), "does not fit the earlier content of a file")
		}
	}
	return nil
}

// Content is a file of a View.
type Content struct {
	Name string
	Size int64
	Data []byte // all of a small file, which then has no Reader

	chain  *chain
	pieces []piece
}

// piece is an extent at a position of its file.
type piece struct {
	object    *object
	start     int64
	sum       uint64
	pos, size int32
}

const readAhead = 16 << 20 // bytes

// Reader reads a file of a View with one request for each piece, and verifies what it returns. See also Download.
//
// Ownership: one goroutine.
type Reader struct {
	file  *Content
	start int64 // of buf in the file
	buf   []byte
}

// Reader returns a reader that is efficient for ascending positions.
func (f *Content) Reader() *Reader { return &Reader{file: f} }

// ReadAt is like io.ReaderAt. It serves the bytes from its buffer, and refills that with readAhead bytes more than
// asked for, so that reading a file in order needs few waits for the store.
func (r *Reader) ReadAt(ctx context.Context, p []byte, pos int64) (int, error) {
	end := min(pos+int64(len(p)), r.file.Size)
	if pos >= r.file.Size {
		return 0, io.EOF
	}
	if pos < r.start || end > r.start+int64(len(r.buf)) {
		if err := r.fill(ctx, pos, end+readAhead); err != nil {
			return 0, err
		}
	}
	n := copy(p, r.buf[pos-r.start:])
	if end == r.file.Size { // the file may stay open while others are read
		r.buf = nil
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// fill replaces the reader's buffer with the pieces of the file that overlap the bytes from..to. It reads them
// concurrently and verifies their checksums. After an error the buffer is empty, so that no unverified data is
// returned.
func (r *Reader) fill(ctx context.Context, from, to int64) error {
	pieces, c := r.file.pieces, r.file.chain
	after := func(pos int64) int {
		return sort.Search(len(pieces), func(i int) bool { return pieces[i].start > pos })
	}
	pieces = pieces[after(from)-1 : after(to)]
	last := pieces[len(pieces)-1]
	r.start = pieces[0].start
	size := int(last.start-r.start) + int(last.size)
	r.buf = slices.Grow(r.buf[:0], size)
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	concurrent.Each(pieces, readsAtOnce, func(p piece) {
		name, part := p.object.name(c.number), r.buf[p.start-r.start : size][:p.size]
		if err := c.read(ctx, name, int64(p.pos), part); err != nil {
			fail(err)
		} else if xxhash.Sum64(part) != p.sum {
			fail(c.damage(name, isChanged))
		}
	})
	if ctx.Err() == nil {
		r.buf = r.buf[:size]
	}
	return context.Cause(ctx)
}
