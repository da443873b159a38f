package cron

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/wait"
)

const (
	// cronWorkers bounds the partitions to which occurrences are being published at one time.
	cronWorkers = 256
	// maxRefusal bounds the text that says why an occurrence is pending, in bytes.
	maxRefusal = 500
)

// Publisher is the work list of pending occurrences. The package comment describes the protocol.
type Publisher struct {
	pending *wait.Pool[*Service] // partitions whose schedules may have pending occurrences
	owners  cronOwners
	turn    sync.Mutex // held while pending is examined
}

// cronRoute leads from the partition that stores a topic's schedules to one that has occurrences to receive.
type cronRoute struct {
	from *Service
	to   uint32
}

// routes lists each pair of a partition with pending occurrences and a partition to which they go. A sending partition
// stays in c.pending until all its occurrences are published.
func (c *Publisher) routes() (list []cronRoute) {
	c.turn.Lock()
	defer c.turn.Unlock()
	var again []*Service
	for _, s := range c.pending.Take() {
		if s.log.Retired() {
			continue
		}
		st := s.host.Lock()
		targets := st.Cron().Table.Targets()
		st.Unlock()
		for _, to := range targets {
			list = append(list, cronRoute{s, to})
		}
		if len(targets) > 0 {
			again = append(again, s)
		}
	}
	c.pending.PutBack(again)
	return list
}

// Run publishes pending occurrences until ctx ends. Routes are served concurrently, so that a partition which has
// no leader delays only its own occurrences. A route that failed is retried within env.RetryPause.
func (c *Publisher) Run(ctx context.Context) {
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
		case <-c.pending.Filled:
		case <-retry:
			retry = nil
			clear(failed) // the routes that failed may be tried again
		case r := <-results:
			delete(running, r.route)
			if !r.published {
				failed[r.route] = true
				if retry == nil {
					retry = time.After(env.RetryPause)
				}
			}
		}
		// Start the routes that have work and are neither running nor resting after a failure.
		if len(queue) == 0 {
			queue = slices.DeleteFunc(c.routes(), func(r cronRoute) bool { return running[r] || failed[r] })
		}
		for ; len(queue) > 0 && len(running) < cronWorkers; queue = queue[1:] {
			route := queue[0]
			running[route] = true
			go func() { results <- result{route, route.publish(ctx)} }()
		}
	}
}

// Publish tries once to publish the pending occurrences, and reports whether any attempt succeeded. It may run
// beside Run, because partitions recognize repeats.
func (c *Publisher) Publish(ctx context.Context) (published bool) {
	for _, route := range c.routes() {
		published = route.publish(ctx) || published
	}
	return published
}

// publish sends one batch of messages that schedules have fired (occurrences) to the route's partition, and reports
// whether they are committed there. On success they stop being pending. A failure is recorded in the table, where a
// listing shows it, and is logged if it is new. Nothing is recorded while the partition or the broker is closing.
func (r cronRoute) publish(ctx context.Context) bool {
	s := r.from
	st, err := s.host.OpenAvailable()
	if err != nil {
		return false // reported as the partition's health
	}
	frames, last, err := st.Cron().Table.Batch(r.to)
	index := s.log.Written().Index
	st.Unlock()
	if err == nil && len(frames) > 0 {
		err = s.Send(ctx, r.to, frames, index)
	}
	if err != nil && (!s.log.Failed(err) || ctx.Err() != nil) {
		return false
	}
	st = s.host.Lock()
	table := &st.Cron().Table
	defer st.Unlock()
	defer st.Cron().Changed(st.Now())
	if err == nil {
		table.Published(r.to, last)
		return true
	}
	why := code.Of(err).Error()
	if table.Refused(r.to, strings.ToValidUTF8(why[:min(len(why), maxRefusal)], "")) {
		s.log.Node.Log.Warn("occurrences of recurring schedules cannot be published and will be retried", "topic", s.log.Topic.Name(), "partition", r.to, "error", err)
	}
	return false
}

// NewPublisher returns a Publisher without work.
func NewPublisher() *Publisher { return &Publisher{pending: wait.NewPool[*Service]()} }

// Send passes the messages that schedules have fired to the partition to. It first waits until this partition's log is
// committed up to index, which covers their CRON_FIRE records. Otherwise a crash could undo the firing of a message
// that was already published.
func (s *Service) Send(ctx context.Context, to uint32, frames []byte, index uint64) error {
	ctx, cancel := context.WithTimeout(ctx, partlog.CommitTimeout)
	defer cancel()
	if s.log.Storage.Durable().Index < index {
		s.log.Storage.RequestSync()
	}
	if err := s.log.WaitDurable(ctx, index); err != nil {
		return err
	}
	return s.host.SendOccurrences(ctx, to, frames)
}
