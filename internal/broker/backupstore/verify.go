package backupstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// Verify calls each for every good point, oldest first, with the bytes that were stored for it. Without readData it
// checks only that the data objects exist. It returns the first damage of each chain, with the last good point.
func Verify(ctx context.Context, store Store, readData bool, each func(p Point, bytes int64) error) (damage []error, err error) {
	chains, err := liveChains(ctx, store)
	if err != nil {
		return nil, err
	}
	check := dataExists
	if readData {
		check = dataIntact
	}
	var good Point
	for i, c := range chains {
		var bytes int64
		for r, err := range c.records(ctx, check) {
			if isDamage(err) {
				damage = append(damage, withLastGood(err, good))
				break
			}
			if err != nil {
				return nil, err
			}
			if err := lostEnd(chains[:i], r); err != nil {
				damage = append(damage, withLastGood(err, good))
			}
			bytes += r.size
			for _, o := range r.Objects {
				bytes += o.Size
			}
			if r.Unfinished {
				continue
			}
			if err := each(r.Point, bytes); err != nil {
				return nil, err
			}
			bytes = 0
			if r.complete() {
				good = r.Point
			}
		}
	}
	return damage, nil
}

// lostEnd returns a *Damage if r shows that the chain before its own was longer than it is now.
func lostEnd(older []*chain, r *record) error {
	if len(older) == 0 || r.Replaces.Chain < older[0].number { // none, or pruned
		return nil
	}
	lost := ID{r.Replaces.Chain, 1}
	if i := slices.IndexFunc(older, func(c *chain) bool { return c.number == lost.Chain }); i >= 0 {
		lost.Number += older[i].last
	}
	if lost.Number > r.Replaces.Number {
		return nil
	}
	return &Damage{lost.name(), isMissing, lost.Chain}
}

func withLastGood(damage error, good Point) error {
	if good.Chain == 0 {
		return fmt.Errorf("%w; there is no good point before it", damage)
	}
	return fmt.Errorf("%w; the last good point before it is %s (--at %s)", damage, good, good.ID)
}

// Explain adds the last good point to a *Damage, and returns other errors as they are. It reads that point's chain.
func Explain(ctx context.Context, store Store, failure error) error {
	damage, ok := errors.AsType[*Damage](failure)
	if !ok {
		return failure
	}
	chains, err := liveChains(ctx, store)
	if err != nil {
		return errors.Join(damage, err)
	}
	var good Point
	for _, c := range slices.Backward(chains) {
		if c.number > damage.chain || good.Chain != 0 {
			continue
		}
		for r, err := range c.records(ctx, dataIntact) {
			if err != nil && !isDamage(err) {
				return errors.Join(damage, err)
			}
			if err == nil && r.complete() {
				good = r.Point
			}
		}
	}
	return withLastGood(damage, good)
}
