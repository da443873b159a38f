package client

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	defaultSetSize = 100
	maxSetSize     = 1000
	defaultSetWait = 10 * time.Millisecond
)

// SetHandler handles several deliveries at once; see Queue.WorkMany.
type SetHandler func(ctx context.Context, set []*Delivery) error

// SetOptions configures Queue.WorkMany and Group.WorkMany. A zero field has its default.
type SetOptions struct {
	// Size is the most messages in a set. For a queue it is up to 1,000, and 100 by default. For a group it is up to
	// 1,000,000, and by default chosen as in Group.Work.
	Size        int
	Wait        time.Duration // how long a set waits for more messages after its first; 10 ms by default
	Concurrency int           // sets at a time; 1 by default
}

// WorkMany is Work with a handler that takes a set of jobs, for example to insert them with one statement:
//
//	err := q.WorkMany(ctx, client.SetOptions{Size: 500}, func(ctx context.Context, set []*client.Delivery) error {
//		return insertAll(ctx, set)
//	})
//
// A set starts when it has Size jobs or 16 MiB, or Wait after its first job; a little later to fill it from a backlog.
// It is never empty, and is sorted by partition and offset.
// Up to Size times Concurrency jobs are leased and in memory.
//
// Each job keeps its own lease, attempts and result. To give a job its own outcome, settle its delivery, for example
// with Dead or AckWithResult. The handler's error then settles the others, as in Work. A set is not atomic.
//
// Retries never share a set with first deliveries. Each failed attempt quarters the size of a job's set, and a last
// attempt runs alone, so one bad job takes no other to the dead letters. A job with its own limit on attempts retries
// alone. With MaxAttempts(1), an error dead-letters the whole set. WorkMany logs a warning about that, and about limits
// in flight that keep a set from filling.
//
// A job whose lease is lost before its set starts is left out. Later, only its Delivery.Context ends, and the handler's
// context ends once all jobs are lost. The shortest timeout of its jobs applies to a set. That timeout and AutoExtend
// count from the set's start, and a hung set counts as one hung handler. When ctx ends, a set that has not started is
// released without using attempts.
//
// A HandlerInterceptor surrounds each job, including its wait for the set.
//
// Errors: BadRequest for invalid options; those of Work.
func (q *Queue) WorkMany(ctx context.Context, opts SetOptions, handler SetHandler) error {
	cfg, err := newSetConfig(opts, handler)
	if err != nil {
		return err
	}
	collector := queue.NewCollector(cfg)

	checking, endCheck := context.WithCancel(ctx)
	firstJob := make(chan struct{})
	noteJob := sync.OnceFunc(func() { close(firstJob) })
	var check sync.WaitGroup
	check.Go(func() { q.warnOfSetSettings(checking, cfg.Size, firstJob) })
	defer check.Wait()
	defer endCheck()

	join := q.jobHandler(func(job context.Context, d *Delivery) error {
		noteJob()
		d.ctx = job
		return collector.Join(job, &d.leased)
	})
	return workError(collector.Work(HandlerContext(ctx, q.cfg.Topic), q.c.peer, &q.cfg, join))
}

// Context returns the context of one job in a set of Queue.WorkMany. It has the values that a HandlerInterceptor has
// added, such as the job's trace, and ends when the job is cancelled or its lease is lost. For a delivery of Work or
// Deliveries, it is context.Background.
func (d *Delivery) Context() context.Context {
	if d.ctx == nil {
		return context.Background()
	}
	return d.ctx
}

// newSetConfig checks the arguments of WorkMany, and fills in the defaults.
func newSetConfig(opts SetOptions, handler SetHandler) (queue.SetConfig, error) {
	cfg := queue.SetConfig{
		Size:        cmp.Or(opts.Size, defaultSetSize),
		Wait:        cmp.Or(opts.Wait, defaultSetWait),
		Concurrency: cmp.Or(opts.Concurrency, 1),
		Handler: func(ctx context.Context, leased []*queue.Delivery) error {
			set := make([]*Delivery, len(leased))
			for i, d := range leased {
				set[i] = deliveryOf(d)
			}
			return handler(ctx, set)
		},
	}
	var problem string
	switch {
	case handler == nil:
		problem = "handler = nil"
	case cfg.Size < 1 || cfg.Size > maxSetSize:
		problem = fmt.Sprintf("Size = %d, must be from 1 to %d", cfg.Size, maxSetSize)
	case cfg.Wait < 0:
		problem = fmt.Sprintf("Wait = %v, must not be negative", cfg.Wait)
	case cfg.Concurrency < 1 || cfg.Concurrency > queue.MaxPrefetch/cfg.Size:
		problem = fmt.Sprintf("Concurrency = %d, must be from 1 to %d with this Size", cfg.Concurrency, queue.MaxPrefetch/cfg.Size)
	default:
		return cfg, nil
	}
	return cfg, &protocol.Error{Code: protocol.BadRequest, Detail: problem}
}

// warnOfSetSettings logs the settings of the queue that work against sets of this size. It logs nothing if the queue
// cannot be described, which needs a right that a worker may lack.
func (q *Queue) warnOfSetSettings(ctx context.Context, size int, firstJob <-chan struct{}) {
	info, err := q.c.DescribeSubscription(ctx, q.cfg.Topic, q.cfg.Spec.Name)
	if err != nil { // the consumer may not have created the queue yet
		select {
		case <-firstJob:
			info, err = q.c.DescribeSubscription(ctx, q.cfg.Topic, q.cfg.Spec.Name)
		case <-ctx.Done():
		}
	}
	if err != nil || size == 1 {
		return
	}
	log := queue.VisibleLog(q.c.peer).With("topic", q.cfg.Topic, "subscription", q.cfg.Spec.Name)
	if info.Spec.Settings.Get(protocol.SettingMaxAttempts) == 1 {
		log.Warn("millrace: the queue has max_attempts=1, so one error dead-letters a whole set")
	}
	for _, name := range []string{"max_in_flight", "consumer_in_flight"} {
		limit := info.Spec.Settings.Get(protocol.QueueSettingByName(name).ID)
		if limit < uint64(size) {
			log.Warn(fmt.Sprintf("millrace: the queue has %s=%d, so sets of %d jobs may not fill", name, limit, size))
		}
	}
}
