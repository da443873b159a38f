package backupstore

import (
	"context"
	"slices"
)

// Span returns the oldest and the newest point, which are zero if there is none. It reads no records between them.
func Span(ctx context.Context, store Store) (first, last Point, err error) {
	chains, err := liveChains(ctx, store)
	for _, c := range chains {
		if err == nil && first.Chain == 0 {
			first, err = c.nearestPoint(ctx, 1, 1)
		}
	}
	for _, c := range slices.Backward(chains) {
		if err == nil && last.Chain == 0 {
			last, err = c.nearestPoint(ctx, c.last, -1)
		}
	}
	return first, last, err
}

// nearestPoint returns the first restorable point that it finds from the record number from on, going forward if step
// is 1 and backward if it is -1. It skips the records that only save the progress of a long copy, and returns zero if
// there is no other.
func (c *chain) nearestPoint(ctx context.Context, from, step int) (Point, error) {
	for n := from; n >= 1 && n <= c.last; n += step {
		r, err := c.record(ctx, n)
		if err != nil {
			return Point{}, err
		}
		if !r.Unfinished {
			return r.Point, nil
		}
	}
	return Point{}, nil
}
