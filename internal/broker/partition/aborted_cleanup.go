package partition

import (
	"context"
	"math"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/internal/base/sleep"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// This file removes the messages of aborted transactions from the log.

// purgePause separates two such rewrites. Each seals a segment and reads the log, even if it can remove nothing.
const purgePause = 10 * time.Minute

// requestPurge queues a rewrite without aborted frames if one is due. In a compacted topic, that is a compaction.
func (p *Partition) requestPurge(s *catalog.Settings) {
	lastPurge, now := &p.lastPurge, p.rt.Clock.Steady()
	last := lastPurge.Load()
	if !p.tracker.PurgeDue(s) || last != 0 && time.Duration(now-last) < purgePause {
		return
	}
	lastPurge.Store(max(now, 1))
	p.sealWanted.Store(p.served.Compacts())
	p.rt.compactor.want(p, false)
}

// purgeAborted rewrites the segments that have aborted frames without them, in a topic that is not compacted by key.
func (p *Partition) purgeAborted(ctx context.Context) (r storage.CompactReport, err error) {
	log, err := p.served.Ready()
	if err != nil {
		return r, err
	}
	pin, _ := p.tracker.Pin()
	if err := p.served.Seal(); err != nil {
		return r, err
	}
	if err := p.checkpoints.AdvanceBoth(true, 0); err != nil { // recovery rebuilds the producers' sequences from aborted frames too
		return r, err
	}
	if err := p.served.Flush(ctx); err != nil {
		return r, err
	}
	if p.Replicated() {
		if err := p.served.AwaitFollowers(ctx); err != nil {
			return r, err
		}
	}
	return log.Compact(ctx, storage.CompactOptions{
		Pin:    min(pin, p.checkpoints.RecoveryPin(), min(p.served.Replication().Replicated(), math.MaxUint64-1)+1),
		Needed: func(base, _ uint64) bool { return !p.tracker.Aborted(base) },
		Spent:  func(protocol.Frame) bool { return false },
		Rate:   max(0, p.rt.CompactRate()), Wait: sleep.For})
}

// forgetRemoved drops the oldest aborted ranges, as far as the log no longer has their messages.
func (p *Partition) forgetRemoved() {
	before := p.tracker.Forgettable()
	if before == 0 {
		return
	}
	st, err := p.openServed()
	if err != nil {
		return // the next compaction tries again
	}
	defer p.unlockStateAll()
	for _, q := range st.queues { // or they would count the gaps as lost messages
		q.extend(p.Visible().Offset)
	}
	st.saved.Dirty = true
	d := p.producers.Lock()
	defer d.Unlock()
	d.Tracker.Forget(before)
}
