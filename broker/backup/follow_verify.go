package backup

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupstore"
)

// longestReadBack bounds the time that a round adds for reading back a long copy.
const longestReadBack = time.Minute

// recheck schedules the passes that read the current chain again.
type recheck struct {
	due    time.Time // when the next pass may begin, or when the current one could
	credit float64   // bytes that it may read; negative after a large record
	paid   time.Time // when credit was last added
}

// verify reads back the records that have not been verified yet, and updates the metrics of verified points. It spends
// any remaining time on the periodic re-reading of the whole current chain. It stops after the allowed time and
// continues in the next round, so that a long full copy does not hold up new points.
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
		f.abandoned = 0 // a chain has proved sound, so rounds return to their normal interval
	}
	return f.readAgain(ctx, deadline)
}

// readAgain continues the periodic re-reading of the current chain, which finds objects that were damaged after they
// were first verified. It reads until the deadline, or until it has used the bytes that --verify-rate has allowed since
// the last call, at most one round's worth. After the chain's end it pauses for --verify-every.
func (f *follower) readAgain(ctx context.Context, deadline time.Time) error {
	r, now := &f.recheck, time.Now()
	if f.o.VerifyEvery == 0 || now.Before(r.due) {
		return nil
	}
	rate := float64(f.o.VerifyRate)
	r.credit = min(r.credit+rate*now.Sub(r.paid).Seconds(), rate*f.o.Every.Seconds())
	r.paid = now
	for r.credit > 0 && time.Now().Before(deadline) {
		cost, done, err := f.current.verifier.ReadAgain(ctx, int64(r.credit))
		r.credit -= float64(cost)
		if err != nil {
			return fmt.Errorf("verifying the chain: %w", err)
		}
		if done {
			r.due = time.Now().Add(f.o.VerifyEvery)
			break
		}
	}
	return nil
}

// abandon gives up the current chain if err is damage in the store, since later points would depend on the damaged
// object. It marks the damage in the store, and makes the next round begin a new chain with a full copy. It returns
// err, with a note in that case.
func (f *follower) abandon(ctx context.Context, err error) error {
	damage, ok := errors.AsType[*backupstore.Damage](err)
	if !ok || f.current == nil {
		return err
	}
	f.current, f.next = f.newChain(), nil
	f.abandoned++
	f.metrics.noteDamage(f.env.Now())
	err = fmt.Errorf("%w; making a full copy", err)
	return errors.Join(err, backupstore.MarkDamaged(ctx, f.store, damage))
}
