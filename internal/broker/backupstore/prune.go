package backupstore

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"slices"
	"time"
)

// Prune deletes the chains that no restore to since or later needs, and returns their number. It first reads all data
// of the complete point that takes their place.
func Prune(ctx context.Context, store Store, since time.Time) (int, error) {
	chains, err := listChains(ctx, store, chainPrefix)
	if err != nil {
		return 0, err
	}
	var damage error
	for i := len(chains) - 1; i > 0; i-- {
		covers, err := chains[i].covers(ctx, since, noData)
		if covers {
			covers, err = chains[i].covers(ctx, since, dataIntact)
		}
		if err != nil && !isDamage(err) {
			return 0, err
		}
		damage = errors.Join(damage, err)
		if !covers {
			continue
		}
		for n, c := range chains[:i] {
			if err := c.delete(ctx); err != nil {
				return n, err
			}
		}
		return i, damage
	}
	return 0, damage
}

// covers reports whether the chain has a complete point at or before t.
func (c *chain) covers(ctx context.Context, t time.Time, check depth) (bool, error) {
	if c.dead() {
		return false, nil
	}
	for r, err := range c.records(ctx, check) {
		if err != nil || r.Head.Cut.After(t) {
			return false, err
		}
		if r.complete() {
			return true, nil
		}
	}
	return false, nil
}

// delete removes the chain's objects. A marker keeps readers from taking what is left for damage.
func (c *chain) delete(ctx context.Context) error {
	marker := chainDir(c.number) + prunedName
	delete(c.sizes, marker)
	marked := false
	for _, name := range slices.Sorted(maps.Keys(c.sizes)) {
		if !marked { // a full store may have no room for it until something is deleted
			err := c.store.Create(ctx, marker, nil)
			marked = err == nil || errors.Is(err, fs.ErrExist)
		}
		if err := c.store.Delete(ctx, name); err != nil {
			return err
		}
	}
	return c.store.Delete(ctx, marker)
}
