package sim

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/seeded"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// This file has the steps of the workload everyday that concern clocks, disks and nodes.

// chooseDiskSpeed makes all disks flush as slowly as a busy network volume, or lets them recover.
func (w *everyday) chooseDiskSpeed(rng *rand.Rand) {
	flush := workload.OneOf(rng, 0, 100*time.Millisecond, 300*time.Millisecond)
	if !seeded.Active() || !w.On("everyday.slow_disk", 50) {
		return
	}
	w.setFlushTime(flush)
}

func (w *everyday) setFlushTime(flush time.Duration) {
	w.Note("fault", "a flush takes %v more", flush)
	for _, n := range w.cluster.members() {
		if flush == 0 {
			n.disk.repair()
			continue
		}
		n.disk.noteBlocked()
		n.disk.inject(diskFault{kinds: syncCalls, effect: func(vfs.Op) error {
			time.Sleep(flush)
			return nil
		}})
	}
}

func (w *everyday) restartNode(ctx context.Context, rng *rand.Rand) error {
	c, began := w.cluster, w.Now()
	w.setFlushTime(0)
	n := workload.OneOf(rng, c.running()...)
	w.BeginOutage("kill")
	workload.OneOf(rng, stop, kill)(c, n, rng)
	err := c.recover(ctx)
	w.disrupted(began)
	return err
}

// beAbsentSometimes is beAbsent for the first few times, because it is the most expensive step.
func (w *everyday) beAbsentSometimes(ctx context.Context, rng *rand.Rand) error {
	const mostAbsences = 2
	if w.absences++; w.absences > mostAbsences {
		return nil
	}
	return w.beAbsent(ctx, rng)
}

// beAbsent lets four periods of the retention pass without a publisher or an operator. Workers and members stay as they are.
func (w *everyday) beAbsent(ctx context.Context, _ *rand.Rand) error {
	const periods = 2
	w.setFlushTime(0)
	w.cluster.pass(3 * time.Second)
	began := w.Now()
	unfinished := map[string]int{}
	for _, s := range w.services {
		n, err := w.countUnfinished(ctx, s)
		if err != nil {
			return err
		}
		unfinished[s.Topic] += n
	}
	for range periods {
		w.skipDays()
	}
	for _, t := range w.topics {
		info, err := w.shop.DescribeTopic(ctx, t.name)
		if err != nil {
			return err
		}
		left := model.Leftover{Topic: t.name, Since: began, Unfinished: unfinished[t.name], JobBytes: everydayJobBytes, Partitions: len(info.Partitions)}
		for _, part := range info.Partitions {
			left.Bytes += int(part.Bytes)
		}
		w.Note(w.shop.Name, "finds %d bytes in %s, for %d unfinished jobs; held by %+v", left.Bytes, t.name, left.Unfinished, info.Holds)
		w.judge(func(h *model.Everyday) model.Verdict { return h.CheckLeftover(left) })
	}
	return nil
}

// skipDays lets twice the retention pass. That ends all leases.
func (w *everyday) skipDays() {
	w.Note("simulation", "%v pass", idlePeriod)
	w.disrupted(w.Now())
	w.cluster.idle(1)
	w.skipped += idlePeriod
}

const (
	defaultReserve = 16 << 20
	backlogRoom    = 3 << 20
	backlogValue   = 64 << 10
)

// fillWithBacklog lets the backlog of forgotten queues fill the disks and grow old. Once their workers have finished it,
// the space must return.
func (w *everyday) fillWithBacklog(ctx context.Context, rng *rand.Rand) error {
	w.setFlushTime(0)
	t := workload.OneOf(rng, w.topics...)
	if err := w.finish(ctx, rng); err != nil {
		return err
	}
	for _, s := range w.services {
		w.stopWorker(s)
	}
	for _, n := range w.cluster.members() {
		n.harm.fillDisk()
		n.Disk.SetCapacity(n.Disk.Used() + defaultReserve + backlogRoom)
		defer func() { n.Disk.SetCapacity(0) }()
	}
	var err error
	for sent := 0; err == nil && sent < 2*backlogRoom; sent += backlogValue {
		_, err = w.publishKeyless(ctx, t, 0, backlogValue)
		w.cluster.pass(50 * time.Millisecond)
	}
	if !errors.Is(err, protocol.NoSpace) {
		return err
	}
	w.Reach("disk filled by a backlog")
	w.skipDays()
	if err := w.repairAll(ctx); err != nil {
		return err
	}
	if err := workload.Eventually(ctx, func() error { return w.requireSettled(ctx) }); err != nil {
		return err
	}
	w.requireRelief(ctx, t)
	return nil
}

// requireRelief requires that half of what the backlog took can soon be published again.
func (w *everyday) requireRelief(ctx context.Context, t *everydayTopic) {
	deadline := w.Now() + model.ReliefTime
	for sent := 0; sent < backlogRoom/2; {
		_, err := w.publishKeyless(ctx, t, 0, backlogValue)
		if err == nil {
			sent += backlogValue
			continue
		}
		if !w.Require(w.Now() < deadline, "retention/relief", "%v after its old jobs were finished, %s still refuses messages: %v", model.ReliefTime, t.name, err) {
			return
		}
		w.cluster.pass(5 * time.Second)
	}
}
