package backupstore

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"sync"
	"time"
)

const (
	// uploadBytes bounds the data objects that are in flight.
	uploadBytes = 64 << 20

	// Objects are half of maxData, which gives a slow store more connections and shorter rounds. While a store takes a
	// full one within fastUpload, they are maxData, which saves requests.
	fastUpload = 2 * time.Second
	slowUpload = 5 * time.Second
)

type objectBytesKey struct{}

// WithObjectBytes makes writers end a data object at a size, so that the simulation has many in flight.
func WithObjectBytes(ctx context.Context, size int) context.Context {
	return context.WithValue(ctx, objectBytesKey{}, size)
}

// upload is a data object of the next record.
type upload struct {
	object
	data []byte // until it is stored

	// of the last attempt
	err  error
	took time.Duration
}

// buffers holds the memory of stored objects, each a *[]byte.
var buffers sync.Pool

// uploader packs data into the objects of one record, and stores several of them at a time while it accepts more.
//
// Ownership: one goroutine. It shares an upload with another goroutine only until that is received from finished.
type uploader struct {
	chain    *chain
	maxBytes int // in flight

	all      []*upload
	bytes    int     // of all
	open     *upload // the last one, while it accepts data
	queued   []*upload
	running  int
	inFlight int // bytes
	finished chan *upload
	fast     bool // the store gets large objects
}

func newUploader(c *chain) *uploader {
	return &uploader{chain: c, maxBytes: withinMemory(uploadBytes), finished: make(chan *upload, mostRequests)}
}

// objectBytes returns the size at which a data object is closed. It is smaller until the store has proved to be fast.
func (u *uploader) objectBytes(ctx context.Context) int {
	if size, ok := ctx.Value(objectBytesKey{}).(int); ok {
		return size
	}
	if u.fast {
		return maxData
	}
	return maxData / 2
}

// add appends part, of at most maxExtent bytes, to the data object that is being filled, or begins another if that one
// is full. It does no I/O. It returns the object's index in the record and the part's position in the object.
func (u *uploader) add(ctx context.Context, part []byte) (index int, pos int64) {
	if u.open != nil && len(u.open.data)+len(part) > u.objectBytes(ctx) {
		u.seal()
	}
	if u.open == nil {
		u.open = &upload{}
		if buf, ok := buffers.Get().(*[]byte); ok {
			u.open.data = (*buf)[:0]
		}
		u.all = append(u.all, u.open)
	}
	data := u.open.data
	// A large object gets its full size at once, because append would copy it many times as it grows.
	if size := len(data) + len(part); size > cap(data) && size > maxExtent/2 {
		data = append(make([]byte, 0, max(size, u.objectBytes(ctx))), data...)
	}
	u.open.data = append(data, part...)
	u.bytes += len(part)
	return len(u.all) - 1, int64(len(data))
}

// seal closes the data object that is being filled, if any, and queues it for upload.
func (u *uploader) seal() {
	if u.open != nil {
		u.queued, u.open = append(u.queued, u.open), nil
	}
}

// start begins to upload the queued objects in the background, and waits only while too many are in flight. After an
// error it waits for all running uploads, so that none is in flight when it returns.
func (u *uploader) start(ctx context.Context) error {
	for len(u.queued) > 0 {
		next := u.queued[0]
		if u.running == cap(u.finished) || u.inFlight+len(next.data) > u.maxBytes {
			if err := u.collect(); err != nil {
				return cmp.Or(err, u.wait())
			}
			continue
		}
		u.queued = u.queued[1:]
		u.running++
		u.inFlight += len(next.data)
		go func() {
			began := time.Now()
			next.err = u.store(ctx, next)
			next.took = time.Since(began)
			u.finished <- next
		}()
	}
	return nil
}

// store uploads a data object, whose name comes from its content. If the store already has that name, for example from
// an earlier attempt, it verifies that object instead.
func (u *uploader) store(ctx context.Context, o *upload) error {
	o.object = object{digest(o.data), int64(len(o.data))}
	err := u.chain.store.Create(ctx, o.name(u.chain.number), o.data)
	if errors.Is(err, fs.ErrExist) {
		return u.chain.checkData(ctx, o.object, dataIntact)
	}
	return err
}

// collect waits for one upload to end, and queues it again if it has failed. After a success it recycles the buffer,
// and uses the upload's duration to decide whether the store is fast enough for large objects. A small object proves
// nothing by being fast.
func (u *uploader) collect() error {
	o := <-u.finished
	u.running--
	u.inFlight -= len(o.data)
	if o.err != nil {
		u.queued = append(u.queued, o)
		return o.err
	}
	if o.took > slowUpload {
		u.fast = false
	} else if o.took < fastUpload && len(o.data) > maxData/2-maxExtent {
		u.fast = true
	}
	buffers.Put(new(o.data))
	o.data = nil
	return nil
}

// wait returns when no upload is in flight, with the first error.
func (u *uploader) wait() (err error) {
	for u.running > 0 {
		err = cmp.Or(err, u.collect())
	}
	return err
}

// flush stores all accepted data.
func (u *uploader) flush(ctx context.Context) error {
	u.seal()
	if err := u.start(ctx); err != nil {
		return err
	}
	return u.wait()
}

// objects describes the objects, which must be stored.
func (u *uploader) objects() (list []object) {
	for _, o := range u.all {
		list = append(list, o.object)
	}
	return list
}

// reset begins the objects of another record.
func (u *uploader) reset() { u.all, u.bytes = nil, 0 }
