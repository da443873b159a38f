package backupstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"maps"
	"slices"
	"strconv"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// A chain is one full copy followed by its changes. It consists of numbered records, which describe changes of files,
// and data objects, which hold the bytes. A point is a record that can be restored, and its cut is the time of the data
// in it. Markers are empty objects that flag a whole chain, for example as being pruned.

// Damage is the error of an object that is missing or not as it was written.
type Damage struct {
	Object string
	Why    string
	chain  int
}

// Error names the object.
func (d *Damage) Error() string { return d.Object + " " + d.Why }

const (
	isMissing   = "is missing"
	isTruncated = "has the wrong size"
	isChanged   = "has the wrong checksum"
)

func isDamage(err error) bool { return errors.As(err, new(*Damage)) }

// chain is a chain as it was listed.
type chain struct {
	store  Store
	number int
	last   int              // the highest number of a record
	sizes  map[string]int64 // of its objects, by name
}

// listChains lists the store's objects whose names begin with prefix, and returns them grouped into chains, oldest
// first. It ignores names that this package does not create. The temporary file of an unfinished write does not count
// as a record.
func listChains(ctx context.Context, store Store, prefix string) ([]*chain, error) {
	chains := map[int]*chain{}
	err := store.List(ctx, prefix, func(name string, size int64) {
		parts := ownName.FindStringSubmatch(name)
		if parts == nil {
			return
		}
		number, _ := strconv.Atoi(parts[1]) // the pattern admits only digits
		c := chains[number]
		if c == nil {
			c = &chain{store: store, number: number, sizes: map[string]int64{}}
			chains[number] = c
		}
		c.sizes[name] = size
		if n, err := strconv.Atoi(parts[2]); err == nil && parts[3] == "" {
			c.last = max(c.last, n)
		}
	})
	return slices.SortedFunc(maps.Values(chains), func(a, b *chain) int { return cmp.Compare(a.number, b.number) }), err
}

// liveChains returns the chains that have records and are not being pruned, oldest first.
func liveChains(ctx context.Context, store Store) ([]*chain, error) {
	chains, err := listChains(ctx, store, chainPrefix)
	return slices.DeleteFunc(chains, (*chain).dead), err
}

// dead reports whether the chain cannot be restored from, because it is being pruned or has no record.
func (c *chain) dead() bool { return c.has(prunedName) || c.last == 0 }

// has reports whether a marker was listed.
func (c *chain) has(marker string) bool {
	_, listed := c.sizes[chainDir(c.number)+marker]
	return listed
}

func (c *chain) damage(object, why string) error { return &Damage{object, why, c.number} }

// read reads a range of an object. An object that is missing or too short is reported as *Damage, since the chain
// refers to it.
func (c *chain) read(ctx context.Context, name string, pos int64, p []byte) error {
	switch err := c.store.Read(ctx, name, pos, p); {
	case errors.Is(err, fs.ErrNotExist):
		return c.damage(name, isMissing)
	case errors.Is(err, io.ErrUnexpectedEOF):
		return c.damage(name, isTruncated)
	default:
		return err
	}
}

// record reads and decodes one record of the chain. A missing or invalid record is reported as damage. One that a newer
// release has written is not, because that release can read it.
func (c *chain) record(ctx context.Context, number int) (*record, error) {
	id := ID{c.number, number}
	size, listed := c.sizes[id.name()]
	if !listed {
		return nil, c.damage(id.name(), isMissing)
	}
	if size == 0 || size > maxRecord {
		return nil, c.damage(id.name(), isTruncated)
	}
	data := make([]byte, size)
	if err := c.read(ctx, id.name(), 0, data); err != nil {
		return nil, err
	}
	r, err := decodeRecord(id, data)
	if err != nil && !errors.Is(err, sealed.ErrNewer) {
		return nil, c.damage(id.name(), fmt.Sprintf("is damaged (%v)", err))
	}
	return r, err
}

const (
	// readsAtOnce is how many requests are in flight.
	readsAtOnce = 128
	// batchBytes bounds the compressed records that are read at a time, and with them memory.
	batchBytes = 1 << 20
)

// batchAt returns how many records to read together, beginning with the number first. It stops at most records, at the
// end of the chain, or at batchBytes, which bounds memory.
func (c *chain) batchAt(first, most int) (n int) {
	for bytes := int64(0); n < most && first+n <= c.last && bytes < batchBytes; n++ {
		bytes += c.sizes[ID{c.number, first + n}.name()]
	}
	return n
}

// depth is how thoroughly the data objects of a record are checked.
type depth int

const (
	noData depth = iota
	dataExists
	dataIntact
)

// recordsAfter yields the records that follow p in order, and ends after the first error. It reads several at a time to
// hide the store's latency. Each record names the checksum of its predecessor, and a mismatch is reported as damage.
func (c *chain) recordsAfter(ctx context.Context, p position) iter.Seq2[*record, error] {
	return func(yield func(*record, error) bool) {
		// The batches grow, because many callers need only the first few records.
		for most := 1; p.number < c.last; most = min(2*most, readsAtOnce) {
			first := p.number + 1
			batch := make([]*record, c.batchAt(first, most))
			errs := make([]error, len(batch))
			concurrent.Range(len(batch), len(batch), func(i int) { batch[i], errs[i] = c.record(ctx, first+i) })
			for i, r := range batch {
				// A caller that starts in the middle may not know the checksum of the record before.
				err, known := errs[i], p.number == 0 || p.sum != ""
				if err == nil && known && r.Previous != p.sum {
					err = c.damage(r.name(), "does not continue the record before it")
				}
				if !yield(r, err) || err != nil {
					return
				}
				p = position{r.Number, r.sum}
			}
		}
	}
}

const (
	// requestCost is the fewest bytes that a request counts as, so that a limit on bytes limits requests too.
	requestCost = 64 << 10
	// groupBytes is the cost of the records whose data is checked together, and about the memory for that.
	groupBytes = 16 << 20
	// readBackBytes replaces groupBytes for new records, which the next point waits for. It gives a store that limits
	// each connection three times as many as the uploads have, so that reading adds little to a round.
	readBackBytes = 48 << 20
)

// cost estimates the effort of reading the record and its data objects, in bytes. A small object counts as requestCost,
// because it still takes a request.
func (r *record) cost() int64 {
	cost := max(r.size, requestCost)
	for _, o := range r.Objects {
		cost += max(o.Size, requestCost)
	}
	return cost
}

// records yields all records in order, with their topics, and ends after the first error. Unless check is noData, it
// yields a record only after checking its data objects, which it does for a group of records at a time.
func (c *chain) records(ctx context.Context, check depth) iter.Seq2[*record, error] {
	return func(yield func(*record, error) bool) {
		var topics topicSet
		var group []*record
		var cost int64
		for r, readErr := range c.recordsAfter(ctx, position{}) {
			if readErr == nil {
				r.Topics = topics.after(r)
				group, cost = append(group, r), cost+r.cost()
				// Keep gathering records until the group is large enough to check, or the chain ends.
				if check != noData && cost < groupBytes && r.Number < c.last {
					continue
				}
			}
			good, err := c.checkGroup(ctx, group, check, groupBytes)
			for _, r := range group[:good] {
				if !yield(r, nil) {
					return
				}
			}
			if err = cmp.Or(err, readErr); err != nil {
				yield(nil, err)
				return
			}
			group, cost = group[:0], 0
		}
	}
}

// checkGroup checks the data of several records, with at most inFlight bytes at once. It returns how many of the
// records precede the first error.
func (c *chain) checkGroup(ctx context.Context, group []*record, check depth, inFlight int64) (good int, _ error) {
	if check == noData {
		return len(group), nil
	}
	var objects []object
	largest := inFlight / readsAtOnce
	for _, r := range group {
		for _, o := range r.Objects {
			objects, largest = append(objects, o), max(largest, o.Size)
		}
	}
	errs := concurrent.Errors(objects, int(inFlight/largest), func(o object) error { return c.checkData(ctx, o, check) })
	for i, r := range group {
		if err := cmp.Or(errs[:len(r.Objects)]...); err != nil {
			return i, err
		}
		errs = errs[len(r.Objects):]
	}
	return len(group), nil
}

// checkData verifies one data object against its checksum. With dataExists, it is enough that the store has listed the
// object with the right size.
func (c *chain) checkData(ctx context.Context, o object, check depth) error {
	name := o.name(c.number)
	if check == dataExists && c.sizes[name] == o.Size { // otherwise it may have been created during the listing
		return nil
	}
	data := make([]byte, o.Size)
	errs := make([]error, (o.Size+maxExtent-1)/maxExtent) // in parts, for a store that limits each connection
	concurrent.Range(len(errs), len(errs), func(i int) {
		pos := int64(i) * maxExtent
		errs[i] = c.read(ctx, name, pos, data[pos:min(pos+maxExtent, o.Size)])
	})
	if err := cmp.Or(errs...); err != nil {
		return err
	}
	if digest(data) != o.SHA256 {
		return c.damage(name, isChanged)
	}
	return nil
}
