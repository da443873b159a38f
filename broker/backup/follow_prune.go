package backup

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
)

// keepPruning deletes expired chains at once and then regularly, until ctx ends. It does so every checkEvery, or more
// often if --full-every or --keep is shorter, since chains then expire sooner.
func (f *follower) keepPruning(ctx context.Context) {
	interval := min(checkEvery, f.o.FullEvery)
	if f.o.Keep > 0 {
		interval = min(interval, max(f.o.Keep, f.o.Every))
	}
	for {
		f.prune(ctx)
		if concurrent.Sleep(ctx, interval) != nil {
			return
		}
	}
}

// prune deletes the chains that are older than --keep, and updates the metrics. A chain must be that old by two
// measures, the time of the source's last cut and the time during which backups have been running, so that neither a
// wrong clock nor a long pause deletes it early. With --keep 0 it only counts the chains that are exempt from pruning.
func (f *follower) prune(ctx context.Context) {
	if f.o.Keep == 0 {
		if kept, err := backupstore.CountKept(ctx, f.store); err == nil { // the rounds report a store that fails
			f.metrics.kept.Store(int64(kept))
		}
		return
	}
	horizon := backupstore.Horizon{
		Cut:    time.Unix(0, f.lastCut.Load()).Add(-f.o.Keep),
		Steady: f.clock.now().Add(-f.o.Keep),
	}
	result, err := backupstore.Prune(ctx, f.store, horizon)
	if result.Deleted > 0 {
		f.env.Notice("deleted %s", display.Count(result.Deleted, "old chain"))
	}
	if ctx.Err() != nil {
		return
	}
	if result.Damage != nil {
		f.env.Warn("%v; that chain does not replace older ones", result.Damage)
	}
	setFlag(&f.metrics.pruneFailing, err != nil)
	if err != nil {
		f.metrics.failures.Add(1)
		f.env.Warn("cannot delete old chains: %v", err)
		return
	}
	f.metrics.kept.Store(int64(result.Kept))
}
