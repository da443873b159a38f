package partition

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/internal/broker/partition/served"
)

const (
	// cronWorkers bounds the partitions to which occurrences are being published at one time.
	cronWorkers = 256
	// maxRefusal bounds the text that says why an occurrence is pending, in bytes.
	maxRefusal = 500
)

// cronPublisher is the work list of pending occurrences. The package comment describes the protocol.
type cronPublisher struct {
	pending *wait.Pool[*Partition] // partitions whose schedules may have pending occurrences
	owners  cronOwners
	turn    sync.Mutex // held while pending is examined
}

// cronRoute leads from the partition that stores a topic's schedules to one that has occurrences to receive.
type cronRoute struct {
	from *Partition
	to   uint32
}

func (c *cronPublisher) routes() (list []cronRoute) {
	c.turn.Lock()
	defer c.turn.Unlock()
	var again []*Partition
	for _, p := range c.pending.Take() {
		if p.served.Retired() {
			continue
		}
		targets := p.lockState().cron.table.Targets()
		p.unlockState()
		for _, to := range targets {
			list = append(list, cronRoute{p, to})
		}
		if len(targets) > 0 {
			again = append(again, p)
		}
	}
	c.pending.PutBack(again)
	return list
}

// RunCron publishes pending occurrences until ctx ends. Routes are served concurrently, so that a partition which has
// no leader delays only its own occurrences. A route that failed is retried within env.RetryPause.
func (rt *Runtime) RunCron(ctx context.Context) {
	type result struct {
		route     cronRoute
		published bool
	}
	var (
		queue   []cronRoute
		running = make(map[cronRoute]bool)
		failed  = make(map[cronRoute]bool)
		results = make(chan result)
		retry   <-chan time.Time
	)
	for {
		select {
		case <-ctx.Done():
			for range running {
				<-results
			}
			return
		case <-rt.cron.pending.Filled:
		case <-retry:
			retry = nil
			clear(failed)
		case r := <-results:
			delete(running, r.route)
			if !r.published {
				failed[r.route] = true
				if retry == nil {
					retry = time.After(env.RetryPause)
				}
			}
		}
		if len(queue) == 0 {
			queue = slices.DeleteFunc(rt.cron.routes(), func(r cronRoute) bool { return running[r] || failed[r] })
		}
		for ; len(queue) > 0 && len(running) < cronWorkers; queue = queue[1:] {
			route := queue[0]
			running[route] = true
			go func() { results <- result{route, route.publish(ctx)} }()
		}
	}
}

// PublishCron tries once to publish the pending occurrences, and reports whether any attempt succeeded. It may run
// beside RunCron, because partitions recognize repeats.
func (rt *Runtime) PublishCron(ctx context.Context) (published bool) {
	for _, route := range rt.cron.routes() {
		published = route.publish(ctx) || published
	}
	return published
}

// publish sends one batch of pending occurrences, and reports whether it is committed.
func (r cronRoute) publish(ctx context.Context) bool {
	p := r.from
	st, err := p.openServed()
	if err != nil {
		return false // reported as the partition's health
	}
	frames, last, err := st.cron.table.Batch(r.to)
	index := p.served.Written().Index
	p.unlockState()
	if err == nil && len(frames) > 0 {
		err = r.send(ctx, frames, index)
	}
	if err != nil && (!p.Failed(err) || ctx.Err() != nil) {
		return false
	}
	table := &p.lockState().cron.table
	defer p.unlockState()
	defer st.cron.changed(st.now)
	if err == nil {
		table.Published(r.to, last)
		return true
	}
	why := code.CodeOf(err).Error()
	if table.Refused(r.to, strings.ToValidUTF8(why[:min(len(why), maxRefusal)], "")) {
		p.rt.Log.Warn("occurrences of recurring schedules cannot be published and will be retried", "topic", p.topic.Name(), "partition", r.to, "error", err)
	}
	return false
}

// send passes frames to their partition once the CRON_FIRE records up to index are committed.
func (r cronRoute) send(ctx context.Context, frames []byte, index uint64) error {
	ctx, cancel := context.WithTimeout(ctx, served.CommitTimeout)
	defer cancel()
	p := r.from
	if p.log.Durable().Index < index {
		p.log.RequestSync()
	}
	if err := p.WaitDurable(ctx, index); err != nil {
		return err
	}
	return p.topic.AppendOccurrences(ctx, r.to, frames)
}
