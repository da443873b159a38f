package backupstore

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"path"
	"slices"
	"time"
)

// Horizon is the oldest moment that must stay restorable. A point is older only if both clocks say so.
type Horizon struct {
	Cut    time.Time // by the source's clock
	Steady time.Time // by Stamp.Steady
}

// Pruned is the result of Prune.
type Pruned struct {
	Deleted int   // chains
	Kept    int   // chains that Writer.Keep exempts
	Damage  error // of chains that therefore cannot take the place of older ones
}

// Prune deletes the chains that no restore to the horizon or later needs. It first reads all data of the complete
// point that takes their place.
func Prune(ctx context.Context, store Store, h Horizon) (result Pruned, _ error) {
	all, err := listChains(ctx, store, chainPrefix)
	if err != nil {
		return result, err
	}
	// A kept chain holds another history, so it does not take the place of others either.
	chains := slices.DeleteFunc(slices.Clone(all), func(c *chain) bool { return c.has(keptName) && !c.dead() })
	result.Kept = len(all) - len(chains)
	// Find the newest chain that alone covers the horizon, and delete all chains before it.
	for i := len(chains) - 1; i > 0; i-- {
		covers, err := chains[i].covers(ctx, h, noData)
		if covers {
			covers, err = chains[i].covers(ctx, h, dataIntact) // read the data only of a candidate
		}
		if err != nil && !isDamage(err) {
			return result, err
		}
		result.Damage = errors.Join(result.Damage, err)
		if !covers {
			continue
		}
		for _, c := range chains[:i] {
			if err := c.delete(ctx); err != nil {
				return result, err
			}
			result.Deleted++
		}
		break
	}
	return result, nil
}

// CountKept returns Pruned.Kept without pruning. Its memory does not grow with the store.
func CountKept(ctx context.Context, store Store) (kept int, _ error) {
	err := store.List(ctx, chainPrefix, func(name string, _ int64) {
		if path.Base(name) == keptName && ownName.MatchString(name) {
			kept++
		}
	})
	return kept, err
}

// covers reports whether the chain can replace all older ones, because its first complete point is at or before the
// horizon by both clocks. check says how thoroughly the data up to that point is verified.
func (c *chain) covers(ctx context.Context, h Horizon, check depth) (bool, error) {
	if c.dead() {
		return false, nil
	}
	for r, err := range c.records(ctx, check) {
		if err != nil || r.steady().After(h.Steady) {
			return false, err
		}
		if r.complete() {
			return !r.Head.Cut.After(h.Cut), nil
		}
	}
	return false, nil
}

// delete removes the chain's objects. It first creates the marker prunedName and removes that last, so that a reader
// does not mistake the half-deleted chain for a damaged one.
func (c *chain) delete(ctx context.Context) error {
	marker := chainDir(c.number) + prunedName
	delete(c.sizes, marker)
	marked := false
	for _, name := range slices.Sorted(maps.Keys(c.sizes)) {
		if !marked { // a full store may have no room for it until something is deleted
			marked = c.mark(ctx, prunedName) == nil
		}
		if err := c.store.Delete(ctx, name); err != nil {
			return err
		}
	}
	return c.store.Delete(ctx, marker)
}

// mark creates a marker, unless it exists.
func (c *chain) mark(ctx context.Context, marker string) error {
	if err := c.store.Create(ctx, chainDir(c.number)+marker, nil); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// Keep exempts the chain from pruning.
func (w *Writer) Keep(ctx context.Context) error { return w.chain.mark(ctx, keptName) }

// wasPruned reports whether pruning has deleted the chain with that number, or begun to, so that its missing objects
// are not damage. Pruning goes from the oldest chain to the newest. A chain that is missing although an older, prunable
// one remains was therefore lost.
func wasPruned(chains []*chain, number int) bool {
	for _, c := range chains {
		switch {
		case c.number == number:
			return c.has(prunedName)
		case c.dead():
		case c.number > number:
			return true
		case !c.has(keptName):
			return false
		}
	}
	return false
}
