package backupstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// Verify calls each for every good point, oldest first, with the bytes that were stored for it. Without readData it
// checks only that the data objects exist. It returns the first damage of each chain, with the last good point.
// It leaves out what is pruned meanwhile.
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
	// note collects damage, and returns any other failure. It lists the chains again to rule out a concurrent pruning.
	note := func(failure error) error {
		d, ok := errors.AsType[*Damage](failure)
		if !ok {
			return failure
		}
		now, err := listChains(ctx, store, chainPrefix)
		switch {
		case err != nil:
			return err
		case !wasPruned(now, d.chain):
			damage = append(damage, withLastGood(d, good))
		case good.Chain <= d.chain: // the last good point was pruned too
			good = Point{}
		}
		return nil
	}
	for i, c := range chains {
		var bytes int64
		for r, err := range c.records(ctx, check) {
			if err := note(err); err != nil {
				return nil, err
			}
			if err != nil {
				break
			}
			if err := note(lostEnd(chains[:i], r)); err != nil {
				return nil, err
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

// lostEnd detects that the last records of a chain have vanished, which that chain cannot show by itself. r, a record
// of a later chain, may name the last record of the chain that it replaces. lostEnd returns a *Damage if the older
// chains lack that record, unless pruning explains it.
func lostEnd(older []*chain, r *record) error {
	lost := ID{r.Replaces.Chain, 1}
	if i := slices.IndexFunc(older, func(c *chain) bool { return c.number == lost.Chain }); i >= 0 {
		lost.Number += older[i].last
	} else if !slices.ContainsFunc(older, func(c *chain) bool { return c.number < lost.Chain && !c.has(keptName) }) {
		return nil // there is none, or it was pruned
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

// ErrExpired is the ErrNoPoint of a point that was pruned while it was read.
var ErrExpired = fmt.Errorf("%w any more: it has expired, and the backup has just deleted its chain", ErrNoPoint)

// Explain adds the last good point to a *Damage, or returns ErrExpired if pruning has caused it. It reads that point's
// chain. It returns other errors as they are.
func Explain(ctx context.Context, store Store, failure error) error {
	damage, ok := errors.AsType[*Damage](failure)
	if !ok {
		return failure
	}
	chains, err := listChains(ctx, store, chainPrefix)
	if err != nil {
		return errors.Join(damage, err)
	}
	if wasPruned(chains, damage.chain) {
		return ErrExpired
	}
	var good Point
	// Going back from the damaged chain, find the newest complete point whose data is intact.
	for _, c := range slices.Backward(chains) {
		if c.dead() || c.number > damage.chain || good.Chain != 0 {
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
