package backupstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/internal/base/parallel"
)

// ErrNoPoint means that no point matches a Query.
var ErrNoPoint = errors.New("the store has no such point")

// Query selects the last usable point at or before a time, or the one with an ID. With neither, it selects the newest.
type Query struct {
	At     time.Time
	ID     ID
	Usable func(Point) bool
	Wanted func(key string) bool // selects files
}

// View is the files at a point.
type View struct {
	Point
	Skipped Point               // the last later point that was not usable; zero = none
	Files   map[string]*Content // by key
}

// Find returns the point that q selects. If damage may hide that point, it fails instead of taking an older one.
//
// Errors: ErrNoPoint; *Damage; those of the store.
func Find(ctx context.Context, store Store, q Query) (*View, error) {
	chains, err := liveChains(ctx, store)
	if err != nil {
		return nil, err
	}
	v := &View{Files: map[string]*Content{}}
	var doubt error // damage that matters unless an older chain reaches past the time
	for i, c := range slices.Backward(chains) {
		if q.ID.Chain != 0 && q.ID.Chain != c.number {
			continue
		}
		end, err := v.replay(ctx, c, q)
		switch {
		case isDamage(err):
			doubt = err
		case err != nil:
			return nil, err
		case end != nil && v.Chain != 0:
			return v, nil
		case end != nil:
			doubt = lostEnd(chains[:i], end)
		}
		if v.Chain != 0 {
			return v, doubt
		}
	}
	if doubt == nil && v.Skipped.Chain != 0 && (q.ID.Chain == 0 || q.ID == v.Skipped.ID) {
		return nil, fmt.Errorf("%w with all selected topics: %s lacks %s", ErrNoPoint, v.Skipped.ID, strings.Join(v.Skipped.Missing, ", "))
	}
	return nil, cmp.Or(doubt, ErrNoPoint)
}

// replay moves v to the chain's last point that q accepts. It returns the point that ended the search, if one did.
func (v *View) replay(ctx context.Context, c *chain, q Query) (*record, error) {
	pending := map[string]*Content{} // the files that changed after the last usable point; nil = removed
	for r, err := range c.records(ctx, noData) {
		if err != nil {
			return nil, err
		}
		r.Changes = slices.DeleteFunc(r.Changes, func(c change) bool { return !q.Wanted(c.Key) })
		if err := v.apply(pending, c, r); err != nil {
			return nil, err
		}
		switch {
		case r.Unfinished:
			continue
		case !q.At.IsZero() && r.Head.Cut.After(q.At):
			return r, nil
		case !q.Usable(r.Point):
			if r.Head.Cut.After(v.Skipped.Head.Cut) {
				v.Skipped = r.Point
			}
			if q.ID == r.ID {
				return nil, nil
			}
			continue
		}
		for key, f := range pending {
			if f == nil {
				delete(v.Files, key)
			} else {
				v.Files[key] = f
			}
		}
		clear(pending)
		if q.ID.Chain == 0 || q.ID == r.ID {
			v.Point = r.Point
		}
		if !v.Skipped.Head.Cut.After(r.Head.Cut) {
			v.Skipped = Point{}
		}
		if q.ID == r.ID || q.At.Equal(r.Head.Cut) {
			return r, nil
		}
	}
	return nil, nil
}

// apply adds the changes of r to pending. It leaves v as it is.
func (v *View) apply(pending map[string]*Content, from *chain, r *record) error {
	for _, c := range r.Changes {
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

// ReadAt is like io.ReaderAt.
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

// fill reads the pieces that overlap a range.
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
	parallel.Each(pieces, readsAtOnce, func(p piece) {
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
