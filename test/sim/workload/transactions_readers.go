package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// bookingQueue is the name of the queue of a topic.
const bookingQueue = "booking"

func (w *transactions) newReading(r *model.TxnReading) *model.TxnReading {
	w.locked(func() { w.history.Readings = append(w.history.Readings, r) })
	return r
}

// record adds a message to a reading.
func (w *transactions) record(reading *model.TxnReading, r *client.Record) model.TxnRead {
	read := w.readOf(r)
	w.locked(func() { reading.Reads = append(reading.Reads, read) })
	return read
}

// startReaders starts a reader that follows each topic, and one that reads parts of them.
func (w *transactions) startReaders(ctx context.Context) error {
	for _, t := range w.topics {
		name := t.name + "-reader"
		if !w.On("transactions."+name, 70) {
			continue
		}
		process, err := w.Connect(ctx, name)
		if err != nil {
			return err
		}
		var options []client.ReadOption
		if w.On("transactions."+name+".from_follower", 50) {
			options = append(options, client.FromFollower())
		}
		w.Go(func(ctx context.Context) {
			for ctx.Err() == nil {
				reading := w.newReading(&model.TxnReading{Reader: name, Topic: t.name, FromStart: true})
				w.locked(func() { w.following[name] = reading })
				w.read(ctx, process, reading, options...)
				Sleep(ctx, 300*time.Millisecond)
			}
		})
	}
	if !w.Auth { // its connection has no login
		w.operate("transactions.uncommitted", 60, time.Second, w.scanUncommitted)
	}
	if !w.On("transactions.scans", 60) {
		return nil
	}
	scanner, err := w.Connect(ctx, "txn-scanner")
	if err != nil {
		return err
	}
	w.operate("transactions.scans", 60, 700*time.Millisecond, func(ctx context.Context, rng *rand.Rand) { w.scan(ctx, rng, scanner) })
	return nil
}

// scan reads a partition for a moment, from its start, its end or a time.
func (w *transactions) scan(ctx context.Context, rng *rand.Rand, scanner *Process) {
	t := OneOf(rng, w.topics...)
	from := OneOf(rng, protocol.Start, protocol.End, protocol.Since(w.Time(Between(rng, 0, w.Now()))))
	options := []client.ReadOption{client.OfPartition(rng.Uint32N(t.partitions())), client.From(from)}
	if rng.IntN(2) == 0 {
		options = append(options, client.FromFollower())
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	w.read(ctx, scanner, w.newReading(&model.TxnReading{Reader: scanner.Name, Topic: t.name, FromStart: from == protocol.Start}), options...)
}

// read records what a reader gets until ctx or an error ends its loop.
func (w *transactions) read(ctx context.Context, p *Process, reading *model.TxnReading, options ...client.ReadOption) {
	for r, err := range p.Read(ctx, reading.Topic, options...) {
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			w.Note(p.Name, "stops, error %v", err)
			lost := errors.Is(err, protocol.LostSuffix) && w.topic(reading.Topic).isWeak() && w.Conditions().OutageBefore(w.Now())
			overtaken := errors.Is(err, protocol.OffsetOutOfRange) && reading.Topic == balancesTopic
			w.Require(lost || overtaken || w.mayBeDamage(err), "read/error", "%s gave up: %v", p.Name, err)
			return
		}
		read := w.record(reading, r)
		w.Note(p.Name, "reads message %d at %s/%v", read.Number, reading.Topic, read.Address)
	}
}

// hasQueue reports whether the seed gives a topic a queue.
func (w *transactions) hasQueue(topic string) bool {
	return topic != receiptsTopic && w.On("transactions."+topic+"-queue", 60)
}

// startQueues starts the workers. Each creates its queue, sometimes while transactions are open.
func (w *transactions) startQueues(ctx context.Context) error {
	for _, t := range w.topics {
		if !w.hasQueue(t.name) {
			continue
		}
		process, err := w.Connect(ctx, t.name+"-worker")
		if err != nil {
			return err
		}
		q, err := process.Queue(t.name, bookingQueue, client.NoCreate())
		if err != nil {
			return err
		}
		s := w.QueueSettings(bookingQueue)
		s.Set("visibility", "2s")
		s.Set("max_attempts", "0")
		s.Set("backoff_max", "1s")
		spec := protocol.SubscriptionSpec{Name: bookingQueue, From: protocol.Start, Settings: s.List, DeadLetter: protocol.NoDeadLetter, Match: s.maybeMatchAll()}
		delay := Pick(w.Choices, "transactions.late_queues", 30, 0, 3*time.Second, 7*time.Second)
		reading := w.newReading(&model.TxnReading{Reader: process.Name, Topic: t.name, Unordered: true})
		w.locked(func() { w.following[process.Name] = reading })
		w.Go(func(ctx context.Context) {
			Sleep(ctx, delay)
			err := Eventually(ctx, func() error {
				_, err := process.CreateSubscription(ctx, t.name, spec, true)
				return err
			})
			if err == nil {
				w.work(ctx, q, reading)
			}
		})
	}
	return nil
}

// work takes its time during the load, so that leases and acks follow the messages of open transactions in the log.
func (w *transactions) work(ctx context.Context, q *client.Queue, reading *model.TxnReading) {
	err := q.Work(ctx, 4, func(ctx context.Context, d *client.Delivery) error {
		read := w.record(reading, &d.Record)
		w.Note(reading.Reader, "gets message %d at %v", read.Number, read.Address)
		if w.Loaded() {
			Sleep(ctx, time.Duration(read.Number%4)*100*time.Millisecond)
		}
		return nil
	})
	w.Require(ctx.Err() != nil, "queue/worker", "%s gave up: %v", reading.Reader, err)
}

// requireQueuesEmpty returns an error while a queue has unsettled messages.
func (w *transactions) requireQueuesEmpty(ctx context.Context) error {
	for _, t := range w.topics {
		if !w.hasQueue(t.name) {
			continue
		}
		info, err := w.admin.DescribeSubscription(ctx, t.name, bookingQueue)
		if err != nil {
			return err
		}
		c := info.Counts
		w.Require(c.Balanced(), "queue/counts", "the counters of the queue of %s do not add up: %+v", t.name, c)
		w.Require(c.Expired == 0 || t.name == balancesTopic, "queue/counts", "the queue of %s counts lost messages: %+v", t.name, c)
		if c.Ready+c.Leased+c.Retrying > 0 {
			return fmt.Errorf("the queue of %s has %+v", t.name, c)
		}
	}
	return nil
}
