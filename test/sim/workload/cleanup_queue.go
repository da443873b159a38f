package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

const (
	indexQueue     = "index"
	indexLetters   = "index.letters"
	abandonedQueue = "abandoned" // it has no worker, so it holds messages until its disconnect_timeout removes it
)

func (w *cleanup) startQueues(ctx context.Context) error {
	if w.On("cleanup.abandoned_queue", 25) {
		s := w.QueueSettings(abandonedQueue)
		s.Set("disconnect_timeout", "4s")
		w.abandoned, w.created = s.Duration("disconnect_timeout"), w.Now()
		if err := w.createQueue(ctx, abandonedQueue, s, protocol.NoDeadLetter); err != nil {
			return err
		}
		w.operate("cleanup.abandoned_queue.checks", 100, time.Second, func(ctx context.Context, _ *rand.Rand) {
			_ = w.requireAbandonedQueueRemoved(ctx) // it only must not be removed early
		})
	}
	if !w.thinning && !w.On("cleanup.queue", 65) {
		return nil
	}
	s := w.QueueSettings(indexQueue)
	s.Set("visibility", "2s")
	s.Set("max_attempts", "0")
	s.Set("backoff_max", "1s")
	s.Maybe("dead_expired", 40)
	s.Maybe("disconnect_timeout", 20)
	if !w.thinning {
		s.Maybe("retain", 55)
	}
	w.history.HasQueue, w.history.Retain, w.history.DeadExpired = true, s.IsOn("retain"), s.IsOn("dead_expired")
	if err := w.createQueue(ctx, indexQueue, s, indexLetters); err != nil {
		return err
	}
	process, err := w.Connect(ctx, "indexer")
	if err != nil {
		return err
	}
	process.mayStall()
	q, err := process.Queue(w.topic, indexQueue, client.NoCreate())
	if err != nil {
		return err
	}
	w.Go(func(ctx context.Context) { w.work(ctx, q) })
	return nil
}

func (w *cleanup) createQueue(ctx context.Context, name string, s *Settings, letters string) error {
	spec := protocol.SubscriptionSpec{Name: name, From: protocol.Start, Settings: s.List, DeadLetter: letters, Match: s.maybeMatchAll()}
	_, err := w.admin.CreateSubscription(ctx, w.topic, spec, true)
	return err
}

// work consumes the queue. During the load, the worker may take breaks, and put some messages off again and again.
func (w *cleanup) work(ctx context.Context, q *client.Queue) {
	breaks := w.On("cleanup.worker_breaks", 50)
	putsOff := w.thinning || w.On("cleanup.snoozes", 40)
	rng := w.Rand("indexer")
	for ctx.Err() == nil {
		shift, end := context.WithCancel(ctx)
		if breaks && w.Loaded() {
			Sleep(ctx, Between(rng, 0, 8*time.Second))
			time.AfterFunc(Between(rng, time.Second, 5*time.Second), end)
		}
		err := q.Work(shift, 4, func(ctx context.Context, d *client.Delivery) error { return w.handle(ctx, d, putsOff) })
		w.Note("indexer", "stops, error %v", err)
		gaveUp := shift.Err() == nil
		end()
		if !w.Require(!gaveUp, "queue/worker", "the indexer gave up: %v", err) {
			return
		}
	}
}

func (w *cleanup) handle(ctx context.Context, d *client.Delivery, putsOff bool) error {
	ack := &model.Ack{Entry: w.entryOf(&d.Record), Call: model.Call{Start: w.Now()}}
	snoozes := putsOff && (ack.Number%70 == 45 || w.thinning && ack.Number == 3) && w.Loaded()
	w.locked(func() {
		w.history.Delivered = append(w.history.Delivered, ack.Entry)
		if !snoozes {
			w.history.Acks = append(w.history.Acks, ack)
		}
	})
	if snoozes {
		w.Note("indexer", "puts off message %d at %v", ack.Number, ack.Address)
		return client.Snooze(3*time.Second, errors.New("not yet"))
	}
	call, err := w.Call(func() error { return d.Ack(ctx) })
	w.Note("indexer", "acks message %d at %v, error %v", ack.Number, ack.Address, err)
	w.locked(func() { ack.Call = call })
	return client.Release(errSettlementFailed) // Work sends it only if the ack has failed
}

// requireSettled reads the counters of the queue, and returns an error while it has unsettled messages.
func (w *cleanup) requireSettled(ctx context.Context) error {
	if !w.history.HasQueue {
		return nil
	}
	info, err := w.admin.DescribeSubscription(ctx, w.topic, indexQueue)
	if err != nil {
		return err
	}
	c := info.Counts
	w.Require(c.Balanced(), "queue/counts", "the counters of queue %s do not add up: %+v", indexQueue, c)
	w.reachIf(c.Expired > 0, "cleanup removes unsettled messages")
	w.history.Counts = model.Counts{Accepted: int(c.Accepted), Acked: int(c.Acked), Dead: int(c.Dead), Expired: int(c.Expired)}
	if c.Ready+c.Leased+c.Retrying > 0 {
		return fmt.Errorf("queue %s has %+v", indexQueue, c)
	}
	return nil
}

// requireAbandonedQueueRemoved returns an error while the queue without a worker exists.
func (w *cleanup) requireAbandonedQueueRemoved(ctx context.Context) error {
	if w.abandoned == 0 {
		return nil
	}
	_, err := w.admin.DescribeSubscription(ctx, w.topic, abandonedQueue)
	if !errors.Is(err, protocol.UnknownSubscription) {
		return errors.Join(err, errors.New("the abandoned queue is not removed"))
	}
	w.Reach("queue removed by disconnect_timeout")
	age := w.Now() - w.created
	w.Require(age >= w.abandoned, "cleanup/disconnect-timeout", "a queue without a worker was removed after %v", age)
	return nil
}

func (w *cleanup) readLetters(ctx context.Context) error {
	w.history.Letters = nil
	err := w.admin.ReadAll(ctx, indexLetters, func(r *client.Record) {
		header := func(name string) uint64 {
			text, _ := r.Headers.Get(name)
			n, _ := strconv.ParseUint(string(text), 10, 64) // a wrong number fails the model's check
			return n
		}
		e := w.entryOf(r)
		e.Address = model.Address{Partition: uint32(header("x-origin-partition")), Offset: header("x-origin-offset")}
		w.history.Letters = append(w.history.Letters, e)
		w.Reach("dead letter for retention")
	})
	if errors.Is(err, protocol.UnknownTopic) { // the first letter creates it
		return nil
	}
	return err
}
