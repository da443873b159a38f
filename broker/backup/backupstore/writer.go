package backupstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
)

// ErrSecondWriter means that another process has continued the chain. The Writer must not be used again.
var ErrSecondWriter = errors.New("another backup is writing to this store")

// A long copy is saved as an unfinished record when it reaches one of these, which bounds memory and repeated work.
const (
	saveData    = 2*uploadBytes - maxData // a little more would add a third, nearly empty wave of uploads
	saveChanges = 10_000
	saveInline  = 4 << 20 // bytes
)

// Writer appends to a chain. After an error of the store it keeps what it has accepted, so that the caller can go on
// with a newer state of the files. Data is stored in the background, until Flush, Wait or Commit returns.
//
// Ownership: one goroutine.
type Writer struct {
	Head   backupfile.Head // of the state that is being copied; the caller sets it
	Stamp  Stamp           // the caller sets it too
	Began  time.Time       // Stamp.Steady of the first complete point
	Since  time.Time       // the cut of the first complete point; zero = there is none
	Newest time.Time       // that of the last one

	chain   *chain // what is stored
	tip     record // the last stored record, without its changes
	files   map[string]File
	next    record
	inline  int       // bytes of Data in next
	data    *uploader // has the objects of next
	encoded []byte    // next, once an attempt to store it may have succeeded
}

// NewWriter returns the writer of a chain without records.
func NewWriter(store Store, number int) *Writer {
	c := &chain{store: store, number: number, sizes: map[string]int64{}}
	return &Writer{chain: c, files: map[string]File{}, data: newUploader(c)}
}

// Resumed is the state in which a store was left.
type Resumed struct {
	Current *Writer // of the chain that gets the points
	Next    *Writer // of a chain whose full copy is unfinished, or nil
	Source  string  // Head.Node of the records; empty = there are none
	Damage  error   // why Current is a new chain

	Predecessor Predecessor
}

// Resume finds where a continuous backup goes on after a restart. It reads the store's chains, newest first, for the
// one that gets the points and any whose full copy is unfinished. If it finds no intact chain, the backup begins a new
// one.
func Resume(ctx context.Context, store Store) (r Resumed, err error) {
	chains, err := liveChains(ctx, store)
	if err != nil {
		return r, err
	}
	unusedNumber := 1
	for _, c := range slices.Backward(chains) {
		unusedNumber = max(unusedNumber, c.number+1)
		w := NewWriter(store, c.number)
		err := w.replay(ctx, c)
		if err != nil && !isDamage(err) {
			return r, err
		}
		r.Predecessor.observe(c, w)
		if r.Source == "" {
			r.Source = w.tip.Head.Node
		}
		if r.Damage == nil {
			r.Damage = err
		}
		if r.Damage == nil {
			r.Current, r.Next = w, r.Current // an older chain gets the points until the newer one's full copy is done
		}
		// Older chains matter only until the source is known, and damage, two chains or a complete point were found.
		if r.Source != "" && (r.Damage != nil || r.Next != nil || !w.Since.IsZero()) {
			break
		}
	}
	if r.Current == nil {
		r.Current = NewWriter(store, unusedNumber)
	}
	return r, nil
}

// replay rebuilds the writer's state from the records of its chain, and checks that their data objects exist.
func (w *Writer) replay(ctx context.Context, c *chain) error {
	for r, err := range c.records(ctx, dataExists) {
		if err != nil {
			return err
		}
		for _, change := range r.Changes {
			w.apply(change)
		}
		w.stored(*r)
	}
	if c.has(damagedName) {
		return c.damage(chainDir(c.number), "was found damaged earlier")
	}
	return nil
}

// apply updates the writer's list of files with one change. A change without a name removes its file.
func (w *Writer) apply(c change) {
	if c.Name == "" {
		delete(w.files, c.Key)
	} else {
		w.files[c.Key] = c.File
	}
}

// stored updates the writer after the record r has been stored or replayed. It notes the sizes of the new objects for
// Check and the times of complete points, and makes r the end of the chain.
func (w *Writer) stored(r record) {
	w.chain.sizes[r.name()] = r.size
	for _, o := range r.Objects {
		w.chain.sizes[o.name(r.Chain)] = o.Size
	}
	if r.complete() {
		w.Newest = r.Head.Cut
		if w.Since.IsZero() {
			w.Since, w.Began = w.Newest, r.steady()
		}
	}
	r.Changes, r.Unordered = nil, w.unorderedWith(r.Head.Cut)
	w.tip = r
}

// unorderedWith reports whether the chain's times are out of order once a record with that cut is added, as after a
// clock was set back. A search by time must then read the whole chain.
func (w *Writer) unorderedWith(cut time.Time) bool {
	return w.tip.Unordered || cut.Before(w.tip.Head.Cut)
}

// Last identifies the last stored record. Its number is 0 if there is none.
func (w *Writer) Last() ID { return ID{w.chain.number, w.tip.Number} }

// File returns the file with a key, which is zero if there is none.
func (w *Writer) File(key string) File { return w.files[key] }

// Put sets the content of a small file, whose key is its name. The content goes into the next record itself instead of
// a data object. An unchanged file adds nothing.
func (w *Writer) Put(ctx context.Context, name string, data []byte) error {
	f := File{Name: name, Size: int64(len(data)), Sum: xxhash.Sum64(data)}
	if w.files[name] == f {
		return nil
	}
	if err := w.makeRoom(ctx); err != nil {
		return err
	}
	w.inline += len(data)
	w.add(change{Key: name, File: f, Data: data})
	return nil
}

// Write makes f the file with a key. data is either all of its content, or what follows the stored content.
func (w *Writer) Write(ctx context.Context, key string, f File, data []byte) error {
	if w.files[key] == f && len(data) == 0 {
		return nil
	}
	if err := w.makeRoom(ctx); err != nil {
		return err
	}
	c := change{Key: key, File: f, Append: f.Size > int64(len(data))}
	for part := range slices.Chunk(data, maxExtent) {
		index, pos := w.data.add(ctx, part)
		c.Extents = append(c.Extents, extent{index, pos, int64(len(part)), xxhash.Sum64(part)})
	}
	w.add(c)
	return nil
}

// RemoveFunc removes the files whose keys match.
func (w *Writer) RemoveFunc(ctx context.Context, match func(key string) bool) error {
	for key := range w.files {
		if !match(key) {
			continue
		}
		if err := w.makeRoom(ctx); err != nil {
			return err
		}
		w.add(change{Key: key})
	}
	return nil
}

func (w *Writer) add(c change) {
	w.next.Changes = append(w.next.Changes, c)
	w.apply(c)
}

// makeRoom does the I/O that must precede a change, so that the change itself cannot fail. It retries a record whose
// storing has failed, and starts the waiting uploads. If many changes have piled up, it saves them as an unfinished
// record, which bounds memory and the work that a restart repeats.
func (w *Writer) makeRoom(ctx context.Context) error {
	if err := w.storeRecord(ctx); err != nil {
		return err
	}
	if w.data.bytes < saveData && len(w.next.Changes) < saveChanges && w.inline < saveInline {
		return w.data.start(ctx)
	}
	return w.finish(ctx, record{Unfinished: true})
}

// Flush stores the data that has been written, but no record. Nothing is in flight when it returns, even with an error.
func (w *Writer) Flush(ctx context.Context) error { return w.data.flush(ctx) }

// Wait returns when nothing is in flight. A later call of another method repeats the uploads that have failed.
func (w *Writer) Wait() error { return w.data.wait() }

// heartbeat is how often a point is stored while nothing changes.
const heartbeat = time.Minute

// Commit stores a point: the files as they are now become restorable. If nothing has changed, it stores one only once
// per heartbeat. missing lists the topics that the point lacks. replaces is the last record of a chain that ends here,
// or zero.
func (w *Writer) Commit(ctx context.Context, missing []string, replaces ID) error {
	if err := w.storeRecord(ctx); err != nil {
		return err
	}
	unchanged := len(w.next.Changes) == 0 && !w.tip.Unfinished && slices.Equal(missing, w.tip.Missing)
	// The last point is recent only if both clocks say so. Cut is by the source's clock, which can be set back, so a
	// difference in either direction counts. Steady never goes back.
	recent := w.Head.Cut.Sub(w.tip.Head.Cut).Abs() < heartbeat && w.Stamp.Steady.Sub(w.tip.Steady) < heartbeat
	// A new writer stores a point in any case, so that the store shows who writes to it.
	if unchanged && recent && w.Stamp.Writer == w.tip.Writer {
		return nil
	}
	return w.finish(ctx, record{Point: Point{Missing: missing}, Replaces: replaces})
}

// RetryCommit stores the point of a Commit that has failed but may have taken effect, if there is one.
func (w *Writer) RetryCommit(ctx context.Context) error {
	if !w.next.complete() {
		return nil
	}
	return w.storeRecord(ctx)
}

// finish completes r with the changes collected so far, and stores it as the chain's next record. It uploads the data
// first, so that a stored record never names a missing object.
func (w *Writer) finish(ctx context.Context, r record) error {
	if err := w.Flush(ctx); err != nil {
		return err
	}
	r.ID = ID{w.chain.number, w.tip.Number + 1}
	r.Head, r.Previous = w.Head, w.tip.sum
	r.Stamp, r.Unordered = w.Stamp, w.unorderedWith(w.Head.Cut)
	r.Objects, r.Changes = w.data.objects(), w.next.Changes
	encoded, err := r.encode()
	if err != nil {
		return err
	}
	r.sum, r.size = digest(encoded), int64(len(encoded))
	w.next, w.encoded = r, encoded
	w.data.reset()
	return w.storeRecord(ctx)
}

// storeRecord stores the record that finish has encoded, if one is waiting. If the name is taken, either an earlier
// attempt succeeded and its reply was lost, or a second writer is at work. Every attempt sends the same bytes, so a
// comparison with the stored object tells which.
func (w *Writer) storeRecord(ctx context.Context) error {
	if w.encoded == nil {
		return nil
	}
	name := w.next.name()
	err := w.chain.store.Create(ctx, name, w.encoded)
	if errors.Is(err, fs.ErrExist) {
		found := make([]byte, len(w.encoded))
		err = w.chain.read(ctx, name, 0, found)
		// The name is taken, yet the object cannot be found. That proves neither a second writer nor damage.
		if d, ok := errors.AsType[*Damage](err); ok && d.Why == isMissing {
			return fmt.Errorf("the store says both that %s exists and that it does not", name)
		}
		if isDamage(err) || err == nil && !bytes.Equal(found, w.encoded) {
			return fmt.Errorf("%w: it has created %s", ErrSecondWriter, name)
		}
	}
	if err != nil {
		return err
	}
	w.stored(w.next)
	w.next, w.encoded, w.inline = record{}, nil, 0
	return nil
}
