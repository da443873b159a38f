package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// The fault disk_full refuses writes until it is healed. Here the free space follows from the files, so only the broker
// can end the refusals.

const (
	// smallReserve has enough blocks that the control records of a long phase do not use it up.
	smallReserve = 1 << 20
	// fillingRoom is what messages may take of a disk. One segment can have all of it.
	fillingRoom    = 6 * smallReserve
	fillingMessage = 48 << 10
	fillingKeys    = 5
)

// fillsDisk reports whether the seed runs checkFilling, for which the nodes have a small reserve.
func (c *simCluster) fillsDisk() bool { return c.hold == "" && c.run.On("filling", 10) }

// filler fills disks with one topic, and then frees them as an operator does.
type filler struct {
	*run
	rng       *rand.Rand
	large     *workload.KeptTopic
	bystander *workload.KeptTopic // it must lose nothing
	deleted   bool                // the large topic
	room      int                 // what is left of fillingRoom when the disks get their capacity
}

// checkFilling requires that each remedy for a full disk lets publishers continue, and removes only what it names.
// That holds also if nodes fail as soon as the remedy is acknowledged.
func (r *run) checkFilling() bool {
	c := r.cluster
	if !c.fillsDisk() {
		return true
	}
	f := &filler{run: r, rng: r.Rand("filling"), room: fillingRoom}
	remedies := map[string]func(context.Context) error{
		"retention":       f.lowerAge,
		"retention_bytes": f.lowerLimit,
		"trim":            f.trim,
		"compact":         f.compact,
		"delete":          f.deleteTopic,
	}
	remedy := workload.Pick(r.Choices, "filling.remedy", 100, "delete",
		"retention", "retention_bytes", "trim", "compact", "delete")
	if !r.Phase("create the topics", f.start) {
		return false
	}
	defer f.stop()
	if remedy == "retention" && !r.Phase("publish old messages", f.publishOld) {
		return false
	}
	return r.Phase("limit the disks", f.limitDisks) &&
		r.Phase("fill the disk", f.fill) &&
		r.Phase("free the disk: "+remedy, remedies[remedy]) &&
		r.Phase("publish after "+remedy, func(ctx context.Context) error { return f.resume(ctx, remedy) })
}

func (f *filler) start(ctx context.Context) (err error) {
	segmentBytes := workload.Pick(f.Choices, "filling.segment_bytes", 40, "1GiB", "3MiB", "256KiB")
	if f.large, err = f.env.NewKeptTopic(ctx, "readings", "segment_bytes", segmentBytes); err != nil {
		return err
	}
	f.bystander, err = f.env.NewKeptTopic(ctx, "manuals")
	return err
}

// publishOld gives two thirds of the room to messages that a lower retention can remove. It outlasts its context.
func (f *filler) publishOld(ctx context.Context) error {
	f.room = fillingRoom / 3
	if err := f.publishBytes(ctx, fillingRoom-f.room); err != nil {
		return err
	}
	f.large.Age(f.cluster.pass)
	return nil
}

func (f *filler) limitDisks(ctx context.Context) error {
	c := f.cluster
	if err := c.recover(ctx); err != nil {
		return err
	}
	limited := c.members()
	if f.On("filling.one_node", 40) {
		limited = []*node{workload.OneOf(f.rng, limited...)}
	}
	for _, n := range limited {
		f.Note(n.String(), "has room for %d more bytes", f.room)
		n.harm.fillDisk()
		n.Disk.SetCapacity(n.Disk.Used() + uint64(f.room) + smallReserve)
	}
	f.BeginOutage("disk_full")
	return f.bystander.Publish(ctx, "first", fillingMessage)
}

func (f *filler) stop() {
	f.large.Exit()
	f.bystander.Exit()
	for _, n := range f.cluster.members() {
		n.Disk.SetCapacity(0)
	}
}

func (f *filler) publish(ctx context.Context) error {
	return f.large.Publish(ctx, fmt.Sprint("k", f.rng.IntN(fillingKeys)), fillingMessage)
}

// fill publishes until it is refused. If only a follower is full, that never happens, and the follower falls behind.
func (f *filler) fill(ctx context.Context) error {
	c := f.cluster
	for range f.room / fillingMessage * 3 / 2 {
		err := f.publish(ctx)
		if errors.Is(err, protocol.NoSpace) {
			f.Reach("publish refused by a disk that has filled")
			break
		}
		if err != nil && workload.OutcomeOf(err) != model.Unknown {
			return err
		}
		c.pass(20 * time.Millisecond)
	}
	c.pass(workload.Between(f.rng, 0, 3*time.Second))
	if f.On("filling.restart", 30) {
		n := workload.OneOf(f.rng, c.running()...)
		workload.OneOf(f.rng, kill, powerCut, stop)(c, n, f.rng)
		c.heal()
	}
	_, err := f.large.Verify(ctx)
	return err
}

// interrupt ends, in some seeds, the processes that may be the only ones to know of a remedy.
func (f *filler) interrupt() {
	c := f.cluster
	switch workload.Pick(f.Choices, "filling.interrupt", 60, "", "power_cut", "failover") {
	case "power_cut":
		c.cutAllPower(f.rng)
		f.Reach("remedy interrupted by a power cut")
	case "failover":
		n := workload.OneOf(f.rng, c.members()...)
		if c.size != standalone && !f.deleted {
			n = c.nodes[c.Leader(f.large.Topic, 0).Index]
		}
		workload.OneOf(f.rng, kill, stop)(c, n, f.rng)
		c.pass(workload.Between(f.rng, 0, 5*time.Second))
		f.Reach("remedy interrupted by a failover")
	default:
		return
	}
	c.heal()
}

// lowerAge requires only the space, because a disk that is no longer full may keep old messages until it fills again.
func (f *filler) lowerAge(ctx context.Context) error {
	if err := f.large.Limit(ctx, model.Limits{DropsOld: true}); err != nil {
		return err
	}
	f.interrupt()
	return f.publishBytes(ctx, fillingRoom/6)
}

func (f *filler) lowerLimit(ctx context.Context) error {
	limit := workload.OneOf(f.rng, fillingRoom/6, fillingRoom/2, fillingRoom*2/3)
	if err := f.large.Limit(ctx, model.Limits{Bytes: limit}); err != nil {
		return err
	}
	f.interrupt()
	return f.large.AwaitLimits(ctx)
}

// trim leaves less than fits on the disk of a follower that has fallen behind.
func (f *filler) trim(ctx context.Context) error {
	if err := f.large.Trim(ctx, 0.55+0.4*f.rng.Float64()); err != nil {
		return err
	}
	f.interrupt()
	return nil
}

func (f *filler) compact(ctx context.Context) error {
	if err := f.large.Limit(ctx, model.Limits{Compacts: true}); err != nil {
		return err
	}
	f.interrupt()
	if err := f.large.Compact(ctx); err != nil {
		return err
	}
	// From now on, the topic must make room by itself.
	if err := f.publishBytes(ctx, fillingRoom*3/2); err != nil {
		return err
	}
	return f.large.Compact(ctx)
}

func (f *filler) deleteTopic(ctx context.Context) error {
	f.deleted = true
	err := workload.Eventually(ctx, func() error {
		err := f.large.DeleteTopic(ctx, f.large.Topic)
		f.Note(f.large.Name, "deletes its topic, error %v", err)
		if errors.Is(err, protocol.UnknownTopic) { // an earlier attempt has succeeded
			return nil
		}
		return err
	})
	if err != nil {
		return err
	}
	f.interrupt()
	return nil
}

// publishBytes publishes so many bytes to the large topic, and waits for room where necessary.
func (f *filler) publishBytes(ctx context.Context, bytes int) error {
	for range bytes / fillingMessage {
		if err := f.publishSoon(ctx, f.publish); err != nil {
			return err
		}
	}
	return nil
}

// publishSoon repeats a publish until there is room for it.
func (f *filler) publishSoon(ctx context.Context, publish func(context.Context) error) error {
	return workload.Eventually(ctx, func() error { return publish(ctx) })
}

// resume requires, while the disks are still small, that all nodes become healthy and both topics accept messages.
func (f *filler) resume(ctx context.Context, remedy string) error {
	if err := f.cluster.recover(ctx); err != nil {
		return err
	}
	topics := []*workload.KeptTopic{f.bystander}
	if !f.deleted {
		topics = append(topics, f.large)
	}
	for _, t := range topics {
		publish := func(ctx context.Context) error { return t.Publish(ctx, "last", fillingMessage) }
		if err := f.publishSoon(ctx, publish); err != nil {
			return err
		}
		if _, err := t.Verify(ctx); err != nil {
			return err
		}
	}
	f.Reach("full disk freed by " + remedy)
	return f.cluster.compareReplicas(ctx)
}
