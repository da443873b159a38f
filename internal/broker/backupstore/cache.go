package backupstore

import (
	"context"
	"sync"
)

// cacheBytes bounds what the objects of a View keep together.
const cacheBytes = 128 << 20

// cachedObject is a data object of a View. A round puts a small piece of each busy partition into one object, in the
// order in which a restore reads partitions. So the request for a piece also fetches those that follow it.
type cachedObject struct {
	object
	end   int64 // of the last piece that the View has
	share int64 // of cacheBytes

	mu    sync.Mutex
	start int64 // of buf in the object
	buf   []byte
}

// shareCache divides cacheBytes among the objects that the files use.
func (v *View) shareCache() {
	var used []*cachedObject
	for _, f := range v.Files {
		for _, p := range f.pieces {
			if p.object.end == 0 {
				used = append(used, p.object)
			}
			p.object.end = max(p.object.end, int64(p.pos+p.size))
		}
	}
	for _, o := range used {
		o.share = min(maxExtent, cacheBytes/int64(len(used)))
	}
}

// read fills p with the piece at pos.
func (o *cachedObject) read(ctx context.Context, c *chain, pos int64, p []byte) error {
	size := int64(len(p))
	if size > o.share/2 {
		return c.read(ctx, o.name(c.number), pos, p)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if pos < o.start || pos+size > o.start+int64(len(o.buf)) {
		buf := make([]byte, min(o.share, o.end-pos))
		if err := c.read(ctx, o.name(c.number), pos, buf); err != nil {
			return err
		}
		o.start, o.buf = pos, buf
	}
	copy(p, o.buf[pos-o.start:])
	return nil
}
