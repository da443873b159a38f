package backupstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"time"
)

// Check lists the chain in the store, and returns a *Damage if an object that the writer knows has vanished or changed
// its size.
func (w *Writer) Check(ctx context.Context) error { return w.chain.checkSizes(ctx, w.chain.sizes) }

// checkSizes lists the chain in the store, and returns a *Damage if an object named in sizes is missing or has another
// size.
func (c *chain) checkSizes(ctx context.Context, sizes map[string]int64) error {
	found := map[string]int64{}
	if err := c.store.List(ctx, chainDir(c.number), func(name string, size int64) { found[name] = size }); err != nil {
		return err
	}
	for name, written := range sizes {
		switch size, there := found[name]; {
		case !there:
			return c.damage(name, isMissing)
		case size != written:
			return c.damage(name, isTruncated)
		}
	}
	return nil
}

// CheckLast returns a *Damage if the last record has vanished, as it does when the store's volume is unmounted.
func (w *Writer) CheckLast(ctx context.Context) error {
	if w.tip.Number == 0 {
		return nil
	}
	return confirmed(func() error { return w.chain.read(ctx, w.tip.name(), w.tip.size-1, make([]byte, 1)) })
}

// confirmed runs a check, and runs it again if it finds damage. Damage makes the backup begin a new full copy, which is
// too costly to do on one wrong reply of the store.
func confirmed(check func() error) error {
	if err := check(); !isDamage(err) {
		return err
	}
	return check()
}

// MarkDamaged keeps Resume from continuing a chain. Resume reads no data, so it would not find all damage itself.
func MarkDamaged(ctx context.Context, store Store, d *Damage) error {
	return (&chain{store: store, number: d.chain}).mark(ctx, damagedName)
}

// ErrOverwrites is the error of a store that ignores conditional writes.
var ErrOverwrites = errors.New("the store ignores If-None-Match, so a second backup could destroy points; use one with conditional writes")

// ErrUnreadable is the error of a store that fails Probe in another way.
var ErrUnreadable = errors.New("the store does not return what was written to it")

// Probe checks that the store accepts an object, returns and lists it as it was written, and refuses to replace it.
// The object is pruned with the chain.
func (w *Writer) Probe(ctx context.Context) error {
	// Each attempt has its own object, because an earlier one may have left a damaged one.
	data := fmt.Appendf(nil, "millrace tests this store: %016x\n", rand.Uint64())
	c, o := w.chain, object{digest(data), int64(len(data))}
	name := o.name(c.number)
	if err := c.store.Create(ctx, name, data); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	err := c.checkData(ctx, o, dataIntact)
	if err == nil {
		err = c.checkSizes(ctx, map[string]int64{name: o.Size})
	}
	if isDamage(err) { // not wrapped, since a new chain would not help
		return errors.Join(fmt.Errorf("%w: %v", ErrUnreadable, err), c.store.Delete(ctx, name))
	}
	if err != nil {
		return err
	}
	if err := c.store.Create(ctx, name, data); !errors.Is(err, fs.ErrExist) {
		return cmp.Or(err, ErrOverwrites)
	}
	return nil
}

// Verifier reads a chain back while it is written.
//
// Ownership: the goroutine of its Writer.
type Verifier struct {
	Newest time.Time // the cut of the last complete point that has been read back with all before it; zero = none

	w     *Writer
	first position // of reading each record for the first time
	again position // of the current scan over what has been read before
}

// position is the last record that a scan has checked.
type position struct {
	number int
	sum    string // empty = unknown
}

// NewVerifier returns the verifier of a chain. It continues where the chain's last record says that another has stopped.
func NewVerifier(w *Writer) *Verifier {
	verified := min(w.tip.Verified, w.tip.Number)
	w.Stamp.Verified = verified // the next record is stored before anything is read back
	// Reading that record once more gives its time.
	return &Verifier{w: w, first: position{number: max(0, verified-1)}}
}

// Behind reports whether there are records that have never been read back.
func (v *Verifier) Behind() bool { return v.first.number < v.w.tip.Number }

// ReadNew reads back the next records that have never been verified, with their data, to prove that they can be
// restored. It advances Newest, and notes its progress in the writer's Stamp, so that a restarted backup continues
// there.
//
// Errors: *Damage; those of the store.
func (v *Verifier) ReadNew(ctx context.Context) error {
	records, _, err := v.advance(ctx, &v.first, v.w.tip.Number, int64(withinMemory(readBackBytes)))
	for _, r := range records {
		if r.complete() {
			v.Newest = r.Head.Cut
		}
	}
	v.w.Stamp.Verified = max(v.w.Stamp.Verified, v.first.number)
	return err
}

// ReadAgain continues a scan over the records that have been read back before. It stops after the record with which
// its cost reaches limit. The cost is in bytes, and each request counts as at least requestCost.
//
// Errors: *Damage; those of the store.
func (v *Verifier) ReadAgain(ctx context.Context, limit int64) (cost int64, done bool, err error) {
	_, cost, err = v.advance(ctx, &v.again, v.first.number, min(limit, groupBytes))
	if done = v.again.number >= v.first.number; done {
		v.again = position{}
	}
	return cost, done, err
}

// advance verifies the records after p and their data, until their cost reaches limit or the record number last. If all
// are good, it moves p past them and returns them. The newest record has no successor that names its checksum, so it is
// compared with what the writer stored.
func (v *Verifier) advance(ctx context.Context, p *position, last int, limit int64) (group []*record, cost int64, err error) {
	c := *v.w.chain
	c.last = min(last, p.number+1+int(limit/requestCost))
	err = confirmed(func() error {
		group, cost = nil, 0
		for r, err := range c.recordsAfter(ctx, *p) {
			if err != nil {
				return err
			}
			if r.Number == v.w.tip.Number && r.sum != v.w.tip.sum {
				return c.damage(r.name(), isChanged)
			}
			r.Changes = nil // they can take much more memory than the record's cost
			group, cost = append(group, r), cost+r.cost()
			if cost >= limit {
				break
			}
		}
		_, err := c.checkGroup(ctx, group, dataIntact, max(limit, groupBytes))
		return err
	})
	if err != nil || len(group) == 0 {
		return nil, cost, err
	}
	end := group[len(group)-1]
	*p = position{end.Number, end.sum}
	return group, cost, nil
}
