package backup

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/backupstore"
)

// longestReadBack bounds the time that a round adds for reading back a long copy.
const longestReadBack = time.Minute

// recheck schedules the passes that read the current chain again.
type recheck struct {
	due    time.Time // when the next pass may begin, or when the current one could
	credit float64   // bytes that it may read; negative after a large record
	paid   time.Time // when credit was last added
}

// verify reads back what is new, and then continues the pass over the current chain. A long copy takes several calls,
// so that points continue meanwhile.
func (f *follower) verify(ctx context.Context, allowed time.Duration) error {
	deadline := time.Now().Add(allowed)
	for _, chain := range []*chainWriter{f.current, f.next} {
		for chain != nil && chain.verifier.Behind() && time.Now().Before(deadline) {
			if err := chain.verifier.ReadNew(ctx); err != nil {
				return fmt.Errorf("reading back: %w", err)
			}
		}
	}
	// Until a new chain's full copy has been read, the metrics keep the point of the chain before it.
	if newest := f.current.verifier.Newest; !newest.IsZero() {
		setTime(&f.metrics.verified, newest)
		setTime(&f.metrics.fullCopy, f.current.Since)
		f.abandoned = 0
	}
	return f.readAgain(ctx, deadline)
}

// readAgain reads as much of the current chain as --verify-rate allows.
func (f *follower) readAgain(ctx context.Context, deadline time.Time) error {
	r, now := &f.recheck, time.Now()
	if f.o.verifyEvery == 0 || now.Before(r.due) {
		return nil
	}
	rate := float64(f.o.verifyRate)
	r.credit = min(r.credit+rate*now.Sub(r.paid).Seconds(), rate*f.o.every.Seconds())
	r.paid = now
	for r.credit > 0 && time.Now().Before(deadline) {
		cost, done, err := f.current.verifier.ReadAgain(ctx, int64(r.credit))
		r.credit -= float64(cost)
		if err != nil {
			return fmt.Errorf("verifying the chain: %w", err)
		}
		if done {
			r.due = time.Now().Add(f.o.verifyEvery)
			break
		}
	}
	return nil
}

// abandon starts a new chain if err is damage in the store. It returns err.
func (f *follower) abandon(ctx context.Context, err error) error {
	damage, ok := errors.AsType[*backupstore.Damage](err)
	if !ok || f.current == nil {
		return err
	}
	f.current, f.next = f.newChain(), nil
	f.abandoned++
	f.metrics.noteDamage(f.c.Now())
	err = fmt.Errorf("%w; making a full copy", err)
	return errors.Join(err, backupstore.MarkDamaged(ctx, f.store, damage))
}
