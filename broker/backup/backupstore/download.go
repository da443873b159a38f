package backupstore

import (
	"context"
	"io"
	"slices"
	"sync"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// downloadBytes bounds the buffers of a Download.
const downloadBytes = 96 << 20

// Download copies files of a View with one request for each data object. An object has a piece of every partition that
// was busy in its round, so reading one file after another would need a request for every piece.
//
// The zero value is ready. Ownership: one goroutine. Bounds: downloadBytes, and 8 bytes for each piece.
type Download struct {
	files    []destination
	ranges   []*objectRange
	byObject map[*object]*objectRange
}

type destination struct {
	*Content
	to io.WriterAt
}

// objectRange is the part of an object that holds the needed pieces.
type objectRange struct {
	start, end int32
	pieces     []pieceIndex
}

// pieceIndex is a position in Download.files, and in the pieces of that file.
type pieceIndex struct{ file, piece int32 }

// Add adds a file, which is written to in any order and by several goroutines.
func (d *Download) Add(f *Content, to io.WriterAt) {
	d.files = append(d.files, destination{f, to})
	for i := range f.pieces {
		d.need(i)
	}
}

// Resume is Add for a file that an interrupted download may have partly written. It reads the file through earlier, and
// requests only the pieces whose checksum is wrong there. It returns the bytes that need no download. The file must
// already have its final size.
func (d *Download) Resume(ctx context.Context, f *Content, to io.WriterAt, earlier io.ReaderAt) (kept int64, err error) {
	d.files = append(d.files, destination{f, to})
	var buf []byte
	for i, p := range f.pieces {
		buf = slices.Grow(buf[:0], int(p.size))[:p.size]
		if _, err := earlier.ReadAt(buf, p.start); err != nil {
			return 0, err
		}
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		if xxhash.Sum64(buf) == p.sum {
			kept += int64(p.size)
		} else {
			d.need(i)
		}
	}
	return kept, nil
}

// need marks a piece of the file that was added last for download. It widens the range that is read from the piece's
// data object, so that one request gets all needed pieces of that object.
func (d *Download) need(index int) {
	file := len(d.files) - 1
	p := d.files[file].pieces[index]
	r := d.byObject[p.object]
	if r == nil {
		if d.byObject == nil {
			d.byObject = map[*object]*objectRange{}
		}
		r = &objectRange{start: p.pos}
		d.byObject[p.object], d.ranges = r, append(d.ranges, r)
	}
	r.start, r.end = min(r.start, p.pos), max(r.end, p.pos+p.size)
	r.pieces = append(r.pieces, pieceIndex{int32(file), int32(index)})
}

// Requests returns how many requests Run makes, and how many a Reader for each file would make.
func (d *Download) Requests() (run, readers int) {
	for _, r := range d.ranges {
		readers += len(r.pieces)
	}
	return len(d.ranges), readers
}

// Run downloads and writes the files, and calls written, from any goroutine, after each piece. It writes only verified
// data. Large ranges are copied apart from small ones, because the largest buffer decides how many requests fit in
// memory at once.
//
// Errors: *Damage; those of the store and of the files.
func (d *Download) Run(ctx context.Context, written func(bytes int64)) error {
	var large, small []*objectRange
	for _, r := range d.ranges {
		if r.end-r.start > downloadBytes/mostRequests {
			large = append(large, r)
		} else {
			small = append(small, r)
		}
	}
	if err := d.copyAll(ctx, large, written); err != nil {
		return err
	}
	return d.copyAll(ctx, small, written)
}

// copyAll copies the ranges concurrently, and stops at the first error. All buffers have the size of the largest range,
// so that size decides how many requests fit in downloadBytes.
func (d *Download) copyAll(ctx context.Context, ranges []*objectRange, written func(int64)) error {
	largest := 1
	for _, r := range ranges {
		largest = max(largest, int(r.end-r.start))
	}
	pool := sync.Pool{New: func() any { return new(make([]byte, largest)) }}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	concurrent.Each(ranges, min(mostRequests, max(1, withinMemory(downloadBytes)/largest)), func(r *objectRange) {
		if ctx.Err() != nil {
			return
		}
		buf := pool.Get().(*[]byte)
		defer pool.Put(buf)
		if err := d.copy(ctx, r, (*buf)[:r.end-r.start], written); err != nil {
			fail(err)
		}
	})
	return context.Cause(ctx)
}

// copy reads one range of a data object into buf with a single request, and writes each piece in it to its file after
// checking the piece's checksum.
func (d *Download) copy(ctx context.Context, r *objectRange, buf []byte, written func(int64)) error {
	first := d.files[r.pieces[0].file]
	c := first.chain
	name := first.pieces[r.pieces[0].piece].object.name(c.number)
	if err := c.read(ctx, name, int64(r.start), buf); err != nil {
		return err
	}
	for _, at := range r.pieces {
		f := d.files[at.file]
		p := f.pieces[at.piece]
		data := buf[p.pos-r.start:][:p.size]
		if xxhash.Sum64(data) != p.sum {
			return c.damage(name, isChanged)
		}
		if _, err := f.to.WriteAt(data, p.start); err != nil {
			return err
		}
		written(int64(p.size))
	}
	return nil
}
