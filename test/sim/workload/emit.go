package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

const (
	emitTopic              = "sales"
	emitSource, emitTarget = "shipping", "mailer" // queues
)

// emit keeps a topic at its max_backlog, while the handlers of one queue publish events for another.
type emit struct {
	*Env
	process             *Process
	publisher, emitting *client.Producer

	mu      sync.Mutex // guards the fields below
	history model.EventTopic
	started map[int]bool // orders whose handler has started
}

func newEmit(e *Env) Workload {
	return &emit{Env: e, started: map[int]bool{}}
}

// Start implements Workload.
func (w *emit) Start(ctx context.Context) (err error) {
	if w.process, err = w.Connect(ctx, "emit"); err != nil {
		return err
	}
	if err := w.createTopic(ctx); err != nil {
		return err
	}
	other, err := w.Connect(ctx, "emit-producer") // a handler may publish through any client
	if err != nil {
		return err
	}
	if w.publisher, err = other.NewProducer(client.FailOnBacklog()); err != nil {
		return err
	}
	if w.emitting, err = other.NewProducer(); err != nil {
		return err
	}
	for _, name := range []string{emitSource, emitTarget} {
		if err := w.startQueue(ctx, name); err != nil {
			return err
		}
	}
	w.Repeat("emit orders", 500*time.Millisecond, w.publishUntilFull)
	return nil
}

func (w *emit) createTopic(ctx context.Context) error {
	settings := w.TopicSettings(emitTopic)
	settings.Maybe("partitions", 60, "2", "3")
	settings.Set("max_backlog", "6")
	h := &w.history
	h.Limit, h.Parts = 6, 1
	h.RequireMatch = settings.Maybe("require_match", 40, "yes")
	h.Wants = map[string][]string{emitSource: {model.Placed}, emitTarget: {model.Shipped}}
	if w.On("emit.two_events", 50) {
		h.Parts = 2
	}
	if w.On("emit.own_events", 40) {
		h.Wants[emitSource] = []string{model.Placed, model.Shipped, model.Stray}
	}
	return settings.CreateTopic(ctx, w.process)
}

func (w *emit) startQueue(ctx context.Context, name string) error {
	filter := client.Match("type=" + strings.Join(w.history.Wants[name], ","))
	q, err := w.process.Queue(emitTopic, name, client.MaxAttempts(0), client.Visibility(5*time.Second), filter)
	if err == nil {
		_, err = q.Ensure(ctx)
	}
	if err != nil {
		return err
	}
	w.Go(func(ctx context.Context) {
		err := q.Work(ctx, 2, func(ctx context.Context, d *client.Delivery) error { return w.handle(ctx, name, d) })
		w.Require(ctx.Err() != nil, "emit/finish", "the worker of %s gave up: %v", name, err)
	})
	return nil
}

func eventOf(r model.EventRun) client.Message {
	value := fmt.Appendf(nil, "%s %d %d", r.Type, r.Order, r.Part)
	return client.Message{Topic: emitTopic, Key: value, Value: value, Headers: []client.Header{{Name: "type", Value: []byte(r.Type)}}}
}

func (w *emit) parseEvent(value []byte) (r model.EventRun) {
	_, err := fmt.Sscan(string(value), &r.Type, &r.Order, &r.Part)
	w.Require(err == nil, "emit/other", "nobody has published %q: %v", value, err)
	return r
}

func (w *emit) publishUntilFull(ctx context.Context, rng *rand.Rand) {
	for range 2 * w.history.Limit {
		o := &model.Order{Type: OneOf(rng, model.Placed, model.Placed, model.Placed, model.Stray), Atomic: rng.IntN(2) == 0}
		w.mu.Lock()
		number := len(w.history.Orders)
		w.history.Orders = append(w.history.Orders, o)
		w.mu.Unlock()
		call, err := w.Call(func() error {
			_, err := w.publisher.Send(ctx, eventOf(model.EventRun{Type: o.Type, Order: number}))
			return err
		})
		w.Note("emit", "publishes %s %d, error %v", o.Type, number, err)
		w.answered(o, call, err)
		if client.IsBacklogFull(err) {
			w.Reach("publisher refused beside emitting handlers")
		}
		if err != nil && !errors.Is(err, protocol.NoDestination) {
			return
		}
	}
}

func (w *emit) answered(o *model.Order, call model.Call, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	o.Call, o.Unwanted = call, errors.Is(err, protocol.NoDestination)
	waiting := 0
	for number, o := range w.history.Orders {
		if o.Type == model.Placed && o.Outcome == model.Done && !w.started[number] {
			waiting++
		}
	}
	w.history.MostWaiting = max(w.history.MostWaiting, waiting)
}

func (w *emit) handle(ctx context.Context, queue string, d *client.Delivery) error {
	run := w.parseEvent(d.Value)
	run.Queue, run.Attempt, run.At = queue, d.Attempt, w.Now()
	w.Note("emit", "%s starts %s at %v, attempt %d", queue, d.Value, d, d.Attempt)
	w.mu.Lock()
	w.history.Runs = append(w.history.Runs, run)
	w.started[run.Order] = true
	atomic := w.history.Orders[run.Order].Atomic
	w.mu.Unlock()
	Sleep(ctx, 200*time.Millisecond) // so that the topic is full when it emits
	if run.Type != model.Placed {
		return nil
	}
	events := make([]client.Message, w.history.Parts)
	for part := range events {
		events[part] = eventOf(model.EventRun{Type: model.Shipped, Order: run.Order, Part: part})
	}
	if atomic {
		return d.Emit(ctx, events...)
	}
	for _, m := range events {
		if _, err := w.emitting.Send(ctx, m); err != nil {
			w.Require(!client.IsBacklogFull(err), "emit/finish", "the handler of order %d has waited for its own topic: %v", run.Order, err)
			return err
		}
	}
	return nil
}

// Drain implements Workload.
func (w *emit) Drain(ctx context.Context) error {
	return Eventually(ctx, func() error {
		for range 2 { // a job can end and emit while the partitions are measured
			if b, err := w.process.Backlog(ctx, emitTopic); err != nil || b.Messages > 0 {
				return errors.Join(err, fmt.Errorf("%d events have not ended", b.Messages))
			}
			Sleep(ctx, time.Second)
		}
		return nil
	})
}

// Check implements Workload.
func (w *emit) Check(ctx context.Context) error {
	if err := errors.Join(w.Drain(ctx), Eventually(ctx, func() error { return w.countStored(ctx) })); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.Report(w.history.Check(w.Conditions()))
	return nil
}

func (w *emit) countStored(ctx context.Context) error {
	for _, o := range w.history.Orders {
		o.Stored, o.ShippedStored = 0, 0
	}
	return w.process.ReadAll(ctx, emitTopic, func(r *client.Record) {
		event := w.parseEvent(r.Value)
		if o := w.history.Orders[event.Order]; event.Type == model.Shipped {
			o.ShippedStored++
		} else {
			o.Stored++
		}
	})
}
