package workload

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

const (
	keptQueue = "filing"
	// HeldKey is the key of the jobs that the worker of a KeptQueue puts off while it holds them.
	HeldKey = "held"
)

// KeptQueue is a queue on a KeptTopic, and its worker.
type KeptQueue struct {
	topic *KeptTopic

	resultBytes atomic.Int64
	holds       atomic.Bool
}

// AddQueue creates the queue, whose worker runs until the process of the topic exits.
func (t *KeptTopic) AddQueue(ctx context.Context) (*KeptQueue, error) {
	q := &KeptQueue{topic: t}
	if err := q.create(ctx); err != nil {
		return nil, err
	}
	queue, err := t.Queue(t.Topic, keptQueue, client.NoCreate())
	if err != nil {
		return nil, err
	}
	t.env.Go(func(context.Context) {
		for Sleep(t.Alive, 100*time.Millisecond) {
			err := queue.Work(t.Alive, 4, q.handle)
			isLost := errors.Is(err, protocol.UnknownSubscription) // Restore judges that
			t.env.Require(t.Alive.Err() != nil || isLost, "queue/worker", "the worker of %s gave up: %v", t.Topic, err)
		}
	})
	return q, nil
}

func (q *KeptQueue) create(ctx context.Context) error {
	t := q.topic
	s := t.env.QueueSettings(keptQueue)
	s.Set("visibility", "2s")
	s.Set("max_attempts", "0")
	s.Set("backoff_max", "1s")
	spec := protocol.SubscriptionSpec{Name: keptQueue, From: protocol.Start, Settings: s.List, DeadLetter: protocol.NoDeadLetter}
	_, err := t.CreateSubscription(ctx, t.Topic, spec, true)
	return err
}

// Restore follows the loss of both checkpoints. A standalone broker knows a queue only from those and from its record, so
// it loses the queue if the start of the log is gone too. The operator then creates it again.
func (q *KeptQueue) Restore(ctx context.Context) error {
	t := q.topic
	return Eventually(ctx, func() error {
		_, err := t.DescribeSubscription(ctx, t.Topic, keptQueue)
		if !errors.Is(err, protocol.UnknownSubscription) {
			return err
		}
		offsets, err := t.offsets(ctx, t.Topic, protocol.End)
		if err != nil {
			return err
		}
		t.env.Require(t.env.Standalone && offsets[0].Start > 0, "kept/queue", "%s has lost its queue, and starts at offset %d", t.Topic, offsets[0].Start)
		return q.create(ctx)
	})
}

func (q *KeptQueue) handle(ctx context.Context, d *client.Delivery) error {
	if q.holds.Load() && string(d.Key) == HeldKey {
		return client.Snooze(3*time.Second, errors.New("not yet"))
	}
	if size := int(q.resultBytes.Load()); size > 0 {
		return d.AckWithResult(ctx, strings.Repeat("r", size))
	}
	return nil
}

// SetResults gives later jobs a result of so many bytes.
func (q *KeptQueue) SetResults(bytes int) { q.resultBytes.Store(int64(bytes)) }

// Hold commits a transaction with one job, which stays unsettled until Release.
func (q *KeptQueue) Hold(ctx context.Context) error {
	t := q.topic
	q.holds.Store(true)
	if err := t.Transact(ctx, []string{HeldKey}, 100, true); err != nil {
		return err
	}
	held := t.history.Messages[len(t.history.Messages)-1]
	held.Held = true
	t.onceHeld = append(t.onceHeld, held.Offset)
	return nil
}

// Release lets the worker settle all jobs, and waits for that.
func (q *KeptQueue) Release(ctx context.Context) error {
	for _, m := range q.topic.history.Messages {
		m.Held = false
	}
	q.holds.Store(false)
	return q.Drain(ctx)
}

// Drain waits until no job is unsettled.
func (q *KeptQueue) Drain(ctx context.Context) error {
	t := q.topic
	return Eventually(ctx, func() error {
		if err := t.requireStable(ctx); err != nil {
			return err
		}
		info, err := t.DescribeSubscription(ctx, t.Topic, keptQueue)
		if err != nil {
			return err
		}
		if c := info.Counts; c.Ready+c.Leased+c.Retrying > 0 {
			return fmt.Errorf("the queue of %s has %+v", t.Topic, c)
		}
		return nil
	})
}

// AwaitThinning waits until the message after the held one is removed.
func (q *KeptQueue) AwaitThinning(ctx context.Context) error {
	t := q.topic
	return t.await(ctx, func() error {
		read, err := t.Verify(ctx)
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(read, t.followsHeld); i >= 0 {
			return fmt.Errorf("%s is not thinned: it still has %v", t.Topic, read[i].Address)
		}
		return nil
	})
}

func (t *KeptTopic) followsHeld(e model.Entry) bool {
	return e.Number > 0 && t.history.Messages[e.Number-1].Held
}
