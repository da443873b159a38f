package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"syscall"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// Queues redeliver when both checkpoints are lost, which the models of the workloads do not allow. So this check follows
// theirs, and has a topic of its own.

const (
	rewrittenTopic = "dossiers"
	rewriteSteps   = 4
	// rewriteLimit is the retention_bytes that causes prunings and divisions.
	rewriteLimit = 256 << 10
)

// rewriter takes one partition through the kinds of rewrite, in any order.
type rewriter struct {
	*run
	rng   *rand.Rand
	topic *workload.KeptTopic
	queue *workload.KeptQueue
}

// rewrite is a way to cause one kind of rewrite. It returns when that has happened.
type rewrite struct {
	name  string
	cause func(*rewriter, context.Context) error
}

func allRewrites() []rewrite {
	return []rewrite{
		{"compaction", (*rewriter).compact},
		{"merging", (*rewriter).merge},
		{"pruning", (*rewriter).prune},
		{"thinning", (*rewriter).thin},
		{"division", (*rewriter).lowerLimit},
		{"trim", (*rewriter).trim},
	}
}

// checkRewrites requires that the partition keeps its committed messages and hides the aborted ones, whichever rewrites,
// leaders and losses of checkpoints follow one another.
func (r *run) checkRewrites() bool {
	if r.cluster.hold != "" || !r.On("rewrites", 10) {
		return true
	}
	w := &rewriter{run: r, rng: r.Rand("rewrites")}
	kinds := slices.DeleteFunc(allRewrites(), func(kind rewrite) bool { return !r.On("rewrites."+kind.name, 100) })
	w.rng.Shuffle(len(kinds), func(i, j int) { kinds[i], kinds[j] = kinds[j], kinds[i] })
	if !r.Phase("prepare rewrites", w.start) {
		return false
	}
	defer w.topic.Exit()
	for _, kind := range kinds[:min(rewriteSteps, len(kinds))] {
		rewrite := func(ctx context.Context) error { return w.rewrite(ctx, kind) }
		recover := func(ctx context.Context) error { return w.recoverFrom(ctx, kind) }
		if !r.Phase("cause a rewrite: "+kind.name, rewrite) || !r.Phase("recover after "+kind.name, recover) {
			return false
		}
	}
	return true
}

func (w *rewriter) start(ctx context.Context) (err error) {
	if w.topic, err = w.env.NewKeptTopic(ctx, rewrittenTopic); err != nil {
		return err
	}
	if w.queue, err = w.topic.AddQueue(ctx); err != nil {
		return err
	}
	return w.cluster.recover(ctx)
}

// rewrite causes a rewrite, which one node may miss. That node may lead afterwards.
func (w *rewriter) rewrite(ctx context.Context, kind rewrite) error {
	c := w.cluster
	next := workload.OneOf(w.rng, c.members()...)
	way := w.rng.IntN(3)
	isAbsent := c.size >= 3 && way == 0 && w.On("rewrites.absent_node", 70)
	copiesLate := c.size >= 2 && way == 1 && w.On("rewrites.failed_copies", 90)
	if isAbsent {
		w.BeginOutage("stop")
		stop(c, next, w.rng)
	}
	if copiesLate {
		w.BeginOutage("write_error")
		next.disk.inject(diskFault{kinds: writeCalls, effect: refuseCopiedSegments})
	}
	if err := w.topic.Limit(ctx, model.Limits{}); err != nil {
		return err
	}
	if err := kind.cause(w, ctx); err != nil {
		return err
	}
	c.countStats()
	if !copiesLate {
		c.heal()
	} else if err := w.topic.Limit(ctx, model.Limits{}); err != nil { // so that the next leader does not repeat the rewrite
		return err
	}
	if c.size >= 2 && w.On("rewrites.transfers", 80) {
		_ = c.administer(fmt.Sprint("transfer to ", next), func(ctx context.Context, p *workload.Process) error {
			return p.Ask(ctx, protocol.OpClusterTransfer, rewrittenTopic, &adminwire.Transfer{To: next.Addr}, nil)
		}) // the node may have no replica
	}
	return nil
}

// refuseCopiedSegments lets a follower store new frames and checkpoints, but not the leader's rewritten segments.
func refuseCopiedSegments(op vfs.Op) error {
	isCopy := strings.HasPrefix(op.Name, "topics/"+rewrittenTopic+".") && path.Ext(op.Name) == ".part"
	if isCopy && !strings.Contains(op.Name, checkpointfile.Suffix) {
		return syscall.EIO
	}
	return nil
}

// recoverFrom may remove the checkpoints, and then reads the partition and drains its queue.
func (w *rewriter) recoverFrom(ctx context.Context, kind rewrite) error {
	c := w.cluster
	if w.rng.IntN(3) > 0 && w.On("rewrites.checkpoint_loss", 85) {
		if err := c.recover(ctx); err != nil {
			return err
		}
		one := []*node{workload.OneOf(w.rng, c.members()...)}
		if err := c.loseCheckpoints(rewrittenTopic, workload.OneOf(w.rng, one, c.members(), c.members())); err != nil {
			return err
		}
		c.heal()
		if err := w.queue.Restore(ctx); err != nil {
			return err
		}
		w.Reach("checkpoints lost after " + kind.name)
	}
	if err := c.recover(ctx); err != nil {
		return err
	}
	if _, err := w.topic.Verify(ctx); err != nil {
		return err
	}
	if err := w.queue.Release(ctx); err != nil {
		return err
	}
	return c.compareReplicas(ctx)
}

// write adds so many groups of three messages with few keys. A group is plain, committed or aborted.
func (w *rewriter) write(ctx context.Context, groups, messageBytes int) error {
	for range groups {
		if err := w.writeGroup(ctx, messageBytes); err != nil {
			return err
		}
	}
	return nil
}

func (w *rewriter) writeGroup(ctx context.Context, messageBytes int) error {
	const distinctKeys = 12
	keys := make([]string, 3)
	for i := range keys {
		keys[i] = fmt.Sprint("k", w.rng.IntN(distinctKeys))
	}
	if w.rng.IntN(4) > 0 && w.On("rewrites.transactions", 90) {
		commits := w.rng.IntN(3) > 0
		return w.topic.Transact(ctx, keys, messageBytes, commits)
	}
	for _, key := range keys {
		if err := w.topic.Publish(ctx, key, messageBytes); err != nil {
			return err
		}
	}
	return nil
}

func (w *rewriter) compact(ctx context.Context) error {
	if err := w.write(ctx, 6, 2<<10); err != nil {
		return err
	}
	if err := w.topic.Limit(ctx, model.Limits{Compacts: true}); err != nil {
		return err
	}
	if err := w.queue.Drain(ctx); err != nil {
		return err
	}
	return w.topic.Compact(ctx)
}

// merge leaves several small segments, because each requested compaction seals one.
func (w *rewriter) merge(ctx context.Context) error {
	for range 3 {
		if err := w.compact(ctx); err != nil {
			return err
		}
	}
	return nil
}

// prune stores results that take several times their allowance.
func (w *rewriter) prune(ctx context.Context) error {
	if err := w.topic.Limit(ctx, model.Limits{Bytes: rewriteLimit}); err != nil {
		return err
	}
	w.queue.SetResults(rewriteLimit / 8)
	defer w.queue.SetResults(0)
	if err := w.write(ctx, 10, 200); err != nil {
		return err
	}
	if err := w.queue.Drain(ctx); err != nil {
		return err
	}
	return w.topic.AwaitSize(ctx, 2*rewriteLimit)
}

// thin lets one unsettled job outlast the retention.
func (w *rewriter) thin(ctx context.Context) error {
	if err := w.queue.Hold(ctx); err != nil {
		return err
	}
	if err := w.topic.Publish(ctx, "settled", 2<<10); err != nil {
		return err
	}
	if err := w.write(ctx, 8, 2<<10); err != nil {
		return err
	}
	if err := w.topic.Limit(ctx, model.Limits{Expires: true}); err != nil {
		return err
	}
	if err := w.queue.AwaitThinning(ctx); err != nil {
		return err
	}
	return w.topic.Limit(ctx, model.Limits{})
}

// lowerLimit sets a size limit that ends inside a segment.
func (w *rewriter) lowerLimit(ctx context.Context) error {
	if err := w.write(ctx, 12, rewriteLimit/16); err != nil {
		return err
	}
	if err := w.topic.Limit(ctx, model.Limits{Bytes: rewriteLimit}); err != nil {
		return err
	}
	return w.topic.AwaitLimits(ctx)
}

// trim often ends inside a transaction.
func (w *rewriter) trim(ctx context.Context) error {
	if err := w.write(ctx, 6, 2<<10); err != nil {
		return err
	}
	return w.topic.Trim(ctx, w.rng.Float64())
}

// loseCheckpoints kills the nodes, and removes all checkpoints of a topic from their disks.
func (c *simCluster) loseCheckpoints(topic string, nodes []*node) (err error) {
	c.run.BeginOutage("kill")
	for _, n := range nodes {
		c.end(n, n.Kill)
	}
	for _, n := range nodes {
		c.run.Note(n.String(), "loses the checkpoints of %s", topic)
		n.harm.loseFiles()
		err = errors.Join(err, removeCheckpoints(n.Disk, topic))
	}
	return err
}

func removeCheckpoints(disk vfs.FS, topic string) (err error) {
	for _, name := range filesBelow(disk, "topics") {
		isCheckpoint := path.Ext(name) == checkpointfile.Suffix || path.Ext(name) == checkpointfile.ChunkSuffix
		if isCheckpoint && strings.HasPrefix(name, "topics/"+topic+".") {
			err = errors.Join(err, disk.Remove(name), disk.SyncDir(path.Dir(name)))
		}
	}
	return err
}
