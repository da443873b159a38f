package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// The checks in this file make a task of the cluster take long, by a low rate or by many groups, and watch it as an
// operator or a client does.

const (
	// slowRate, in bytes per second, makes copying or scrubbing bulkBytes take half a minute.
	slowRate  = 256 << 10
	bulkBytes = 8 << 20
)

// slowReplacement is the choice of checkReplacement, for which the workloads must keep enough replicas.
const slowReplacement = "slow_replacement"

// hasLongTask reports whether the seed has chosen a check.
func (c *simCluster) hasLongTask(choice string) bool { return c.size >= 3 && c.run.On(choice, 4) }

// checkLongTasks runs those of the checks that the seed has chosen.
func (r *run) checkLongTasks() bool {
	for _, check := range []struct {
		choice, phase string
		run           func(context.Context) error
	}{
		{"interrupted_scrub", "scrub between restarts", r.checkScrub},
		{slowReplacement, "replace a node", r.checkReplacement},
		{"many_groups", "fail over with many groups", r.checkGroupFailover},
	} {
		if !r.cluster.hasLongTask(check.choice) {
			continue
		}
		if !r.Phase(check.phase, check.run) || !r.Phase("heal", r.cluster.recover) {
			return false
		}
	}
	return true
}

// storeBulk creates a topic with bulkBytes in one partition, and returns a node that has a replica of it.
func (r *run) storeBulk(ctx context.Context, p *workload.Process, topic string) (*node, error) {
	const messageBytes = 64 << 10
	if _, err := p.EnsureTopic(ctx, topic, client.TopicPartitions(1)); err != nil {
		return nil, err
	}
	producer, err := p.NewProducer()
	if err != nil {
		return nil, err
	}
	for range bulkBytes / messageBytes {
		if _, err := producer.Send(ctx, client.Message{Topic: topic, Value: make([]byte, messageBytes)}); err != nil {
			return nil, err
		}
	}
	s, err := adminwire.AskStatus(ctx, raw.Of(p.Client), topic)
	if err != nil {
		return nil, err
	}
	addr := workload.OneOf(r.Rand(topic), s.Partitions[0].Replicas...).Client
	members := r.cluster.members()
	return members[slices.IndexFunc(members, func(n *node) bool { return n.Addr == addr })], r.cluster.recover(ctx)
}

// stat returns one of the node's metrics.
func (n *node) stat(name string) uint64 {
	stats := n.Member.Stats()
	return stats[slices.IndexFunc(stats, func(s protocol.Stat) bool { return s.Name == name })].Value
}

// checkScrub requires that a node which never runs for as long as a pass takes still verifies everything.
func (r *run) checkScrub(ctx context.Context) error {
	const uptime, maxStarts = 20 * time.Second, 8
	c, rng := r.cluster, r.Rand("scrub")
	p, err := r.env.Connect(ctx, "scrub-writer")
	if err != nil {
		return err
	}
	defer p.Exit()
	n, err := r.storeBulk(ctx, p, "scrubbed")
	if err != nil {
		return err
	}
	c.slowScrub = true
	defer func() {
		c.slowScrub = false
		c.end(n, n.Kill)
	}()
	var starts int
	var passes, bytes uint64
	for ; passes == 0 && starts < maxStarts; starts++ {
		workload.OneOf(rng, kill, powerCut, stop)(c, n, rng)
		c.heal()
		c.pass(uptime)
		passes, bytes = n.stat("cluster_scrub_passes"), bytes+n.stat("cluster_scrubbed_bytes")
	}
	r.Reach("scrub resumed")
	r.Require(passes > 0, "cluster/scrub", "%v has not finished a pass in %d starts", n, starts)
	r.Require(starts > 1 && bytes >= bulkBytes, "cluster/scrub", "%v has finished a pass after %d bytes in %d starts", n, bytes, starts)
	return nil
}

// copySample is what the status said of a node that catches up.
type copySample struct {
	at time.Duration
	adminwire.CopyProgress
}

// checkReplacement gives a node an empty disk, and judges the speed of its copy and what the status says of it.
func (r *run) checkReplacement(ctx context.Context) error {
	c := r.cluster
	p, err := r.env.Connect(ctx, "replacement-operator")
	if err != nil {
		return err
	}
	defer p.Exit()
	n, err := r.storeBulk(ctx, p, "copied")
	if err != nil {
		return err
	}
	c.slowCopy = true
	defer func() { c.slowCopy = false }()
	c.end(n, n.Kill)
	n.harm.loseFiles()
	n.Disk = vfs.NewMem()
	c.restart(n)
	var samples []copySample
	for c.problem(ctx) != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		c.heal()
		if progress := copyProgressOf(ctx, p, n); progress != nil {
			samples = append(samples, copySample{r.Now(), *progress})
			r.Note(n.String(), "catches up: %+v", *progress)
		}
		c.pass(2 * time.Second)
	}
	r.judgeCopy(samples)
	return nil
}

// copyProgressOf returns nil if the status fails or shows no progress.
func copyProgressOf(ctx context.Context, p *workload.Process, n *node) *adminwire.CopyProgress {
	s, err := adminwire.AskStatus(ctx, raw.Of(p.Client), "")
	if err != nil {
		return nil
	}
	i := slices.IndexFunc(s.Nodes, func(m adminwire.Node) bool { return m.Client == n.Addr && m.CopyBytesLeft > 0 })
	if i < 0 {
		return nil
	}
	return adminwire.CopyProgressOf(&s.Nodes[i])
}

func (r *run) judgeCopy(samples []copySample) {
	const piece = 1 << 20 // may be paid for after it is copied
	// The rest are the last pieces, and the changes of membership that follow them.
	samples = slices.DeleteFunc(samples, func(s copySample) bool { return s.BytesLeft < piece })
	if !r.Require(len(samples) >= 2, "cluster/copy-progress", "the status has shown the progress %d times", len(samples)) {
		return
	}
	first, last := samples[0], samples[len(samples)-1]
	r.Require(first.BytesTotal >= bulkBytes && last.BytesLeft < first.BytesLeft, "cluster/copy-progress", "the copy went from %+v to %+v", first, last)
	r.Require(last.SecondsLeft > 0, "cluster/copy-progress", "the remaining time is unknown: %+v", last)
	if r.cluster.adaptiveCopy() {
		delayed := r.cluster.hasLatency() // random delays look like congestion at this low rate
		r.Reach("adaptive copy")
		r.Require(delayed || last.BytesPerSecond > slowRate*3/2, "cluster/copy-rate", "an idle cluster copies at its least rate: %+v", last)
		return
	}
	r.Reach("copy at a fixed rate")
	copied, allowed := float64(first.BytesLeft)-float64(last.BytesLeft), (last.at-first.at).Seconds()*slowRate+2*piece
	r.Require(copied <= allowed, "cluster/copy-rate", "the copy went from %+v to %+v, which exceeds copy_rate", first, last)
	expected := last.BytesLeft / slowRate
	r.Require(last.SecondsLeft >= expected/2 && last.SecondsLeft <= 2*expected+1, "cluster/copy-progress", "the remaining time is wrong: %+v", last)
}

// checkGroupFailover kills the coordinator of many groups, and requires that their members notice nothing.
func (r *run) checkGroupFailover(ctx context.Context) error {
	const topic, groups = "watched", 150
	c := r.cluster
	p, err := r.env.Connect(ctx, "watchers")
	if err != nil {
		return err
	}
	defer p.Exit()
	if _, err := p.EnsureTopic(ctx, topic, client.TopicPartitions(1)); err != nil {
		return err
	}
	var assigned, interrupted atomic.Int64
	interrupt := func(string, []uint32) { interrupted.Add(1) }
	hooks := client.GroupHooks{Assigned: func(string, []uint32) { assigned.Add(1) }, Revoking: interrupt, Lost: interrupt}
	for i := range groups {
		g, err := p.JoinGroup(fmt.Sprint("watcher-", i), []string{topic}, client.WithGroupHooks(hooks))
		if err != nil {
			return err
		}
		r.env.Go(func(context.Context) {
			for range g.Batches(p.Alive) {
				interrupted.Add(1) // nothing is published, so it is an error
			}
		})
	}
	for assigned.Load() < groups {
		if !workload.Sleep(ctx, time.Second) {
			return fmt.Errorf("%d of %d groups have their partition", assigned.Load(), groups)
		}
	}
	running := c.running()
	i := slices.IndexFunc(running, func(n *node) bool { return n.Member.Coordinates() })
	if i < 0 {
		return errors.New("no node coordinates the groups")
	}
	r.Note("fault", "kill of the coordinator, %v", running[i])
	c.end(running[i], running[i].Kill)
	c.pass(15 * time.Second) // longer than an election and a session
	r.Reach("failover of many groups")
	r.Require(interrupted.Load() == 0 && assigned.Load() == groups, "groups/failover", "%d members were interrupted, and %d partitions were assigned again",
		interrupted.Load(), assigned.Load()-groups)
	return nil
}
