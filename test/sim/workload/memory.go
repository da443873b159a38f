package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

const (
	memoryTopic, memoryQueue, memoryLetters = "memory", "work", "memory-dead"

	memoryBudget   = 96 << 10
	memoryIDWindow = 10 * time.Second
	memoryDelay    = 8 * time.Second // the longest
	followUp       = "follow-up"     // the value that a transaction of a worker publishes
)

// Memory returns the workload that fills a tiny memory budget with IDs and delays, while workers drain its queue.
func Memory() Kind {
	return Kind{Name: "memory", Percent: 6, New: func(e *Env) Workload { return &memory{Env: e} }, StateBytes: memoryBudget}
}

type memory struct {
	*Env
	process  *Process
	producer *client.Producer
	repeater *client.Producer // sends one message at a time, so that a repeat shares no batch with a new ID

	sending sync.WaitGroup

	mu      sync.Mutex // guards history
	history model.Budgeted
}

// isNoRoom reports whether the memory budget refused a request.
func isNoRoom(err error) bool {
	return errors.Is(err, protocol.Quota) && strings.Contains(err.Error(), "limits.state_bytes")
}

// Start implements Workload.
func (w *memory) Start(ctx context.Context) (err error) {
	w.history = model.Budgeted{Budget: int(w.StateBytes), Shared: w.StateBytes > memoryBudget, IDWindow: memoryIDWindow}
	if w.process, err = w.Connect(ctx, "memory"); err != nil {
		return err
	}
	settings := w.TopicSettings(memoryTopic)
	settings.Maybe("partitions", 40, "2")
	settings.Set("id_window", memoryIDWindow.String())
	if err := settings.CreateTopic(ctx, w.process); err != nil {
		return err
	}
	q, err := w.process.Queue(memoryTopic, memoryQueue, client.DeadLetters(memoryLetters), client.MaxAttempts(2),
		client.RetryBackoff(time.Second, time.Second), client.Visibility(5*time.Second))
	if err == nil {
		_, err = q.Ensure(ctx)
	}
	if err != nil {
		return err
	}
	if w.producer, err = w.process.NewProducer(); err != nil {
		return err
	}
	if w.repeater, err = w.process.NewProducer(); err != nil {
		return err
	}
	withIDs := w.On("memory.ids", 70)
	w.Repeat("memory bursts", 300*time.Millisecond, func(_ context.Context, rng *rand.Rand) { w.publishBurst(rng, withIDs) })
	w.Repeat("memory transactions", time.Second, w.publishAtomically)
	if withIDs {
		w.Repeat("memory repeats", 500*time.Millisecond, w.repeat)
	}
	w.Go(func(ctx context.Context) {
		err := q.Work(ctx, 8, w.handle)
		w.Require(ctx.Err() != nil, "memory/drain", "the worker gave up: %v", err)
	})
	return nil
}

// newMessage adds a message to the history. Its value is its number.
func (w *memory) newMessage(hasID bool, delay time.Duration) (client.Message, *model.BudgetedPublish) {
	w.mu.Lock()
	defer w.mu.Unlock()
	number := strconv.Itoa(len(w.history.Publishes))
	p := &model.BudgetedPublish{Call: model.Call{Start: w.Now()}, HasID: hasID}
	w.history.Publishes = append(w.history.Publishes, p)
	m := client.Message{Topic: memoryTopic, Value: []byte(number)}
	if hasID {
		m.ID = number
	}
	if delay > 0 {
		p.Due = p.Start + delay
		m.DeliverAt = w.Time(p.Due)
	}
	return m, p
}

func (w *memory) answered(p *model.BudgetedPublish, ack client.Ack, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p.End, p.Outcome, p.NoRoom, p.Partition = w.Now(), OutcomeOf(err), isNoRoom(err), ack.Partition
	if p.NoRoom && p.Due == 0 {
		w.Reach("ID refused for memory")
	} else if p.NoRoom && !p.HasID {
		w.Reach("delay refused for memory")
	}
}

// publishBurst sends messages of all kinds through one producer, so that refused and accepted batches follow each other.
func (w *memory) publishBurst(rng *rand.Rand, withIDs bool) {
	for range 3 {
		delay := Between(rng, memoryDelay/2, memoryDelay)
		w.publish(25, false, delay)
		w.publish(1, false, 0)
	}
	if withIDs {
		w.publish(8, true, 0)
		w.publish(2, true, memoryDelay)
	}
}

func (w *memory) publish(count int, hasID bool, delay time.Duration) {
	for range count {
		m, p := w.newMessage(hasID, delay)
		w.sending.Add(1)
		done := func(ack client.Ack, err error) {
			defer w.sending.Done()
			w.answered(p, ack, err)
		}
		if err := w.producer.Async(m, done); err != nil {
			done(client.Ack{}, err)
		}
	}
}

func (w *memory) publishAtomically(ctx context.Context, rng *rand.Rand) {
	m, p := w.newMessage(false, OneOf(rng, 0, memoryDelay))
	m.Partition = client.Partition(0)
	err := w.producer.SendAtomic(ctx, m)
	w.Note("memory", "publishes %s atomically, due %v, error %v", m.Value, p.Due, err)
	w.answered(p, client.Ack{}, err)
}

// repeat sends the last confirmed message with an ID again.
func (w *memory) repeat(ctx context.Context, _ *rand.Rand) {
	m, original := w.lastWithID()
	if original == nil {
		return
	}
	_, err := w.repeater.Send(ctx, m)
	w.Note("memory", "repeats %s, error %v", m.Value, err)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.Now()-original.Start > memoryIDWindow/2 { // it may have been taken for a new message
		original.End = w.Now()
	} else if isNoRoom(err) {
		w.history.RefusedWork = append(w.history.RefusedWork, fmt.Sprintf("the repeat of %s: %v", m.Value, err))
	}
}

func (w *memory) lastWithID() (client.Message, *model.BudgetedPublish) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for number := len(w.history.Publishes) - 1; number >= 0; number-- {
		if p := w.history.Publishes[number]; p.HasID && p.Due == 0 && p.Outcome == model.Done {
			id := strconv.Itoa(number)
			return client.Message{Topic: memoryTopic, ID: id, Value: []byte(id)}, p
		}
	}
	return client.Message{}, nil
}

// handle lets some jobs fail until they die, and ends some with a transaction.
func (w *memory) handle(ctx context.Context, d *client.Delivery) error {
	var err error
	switch value := string(d.Value); {
	case strings.HasSuffix(value, "13"):
		err = d.Nack(ctx, "it always fails")
	case strings.HasSuffix(value, "27"):
		err = d.AckAndSendAtomic(ctx, w.producer, client.Message{Topic: memoryTopic, Value: []byte(followUp)})
	default:
		return nil
	}
	if isNoRoom(err) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.history.RefusedWork = append(w.history.RefusedWork, fmt.Sprintf("the settlement of %v: %v", d, err))
	}
	return err
}

// Drain implements Workload.
func (w *memory) Drain(ctx context.Context) error {
	w.sending.Wait()
	Sleep(ctx, memoryDelay)
	return Eventually(ctx, func() error {
		if err := w.countJobs(ctx); err != nil || w.history.Unsettled == 0 {
			return err
		}
		return fmt.Errorf("%d jobs have not ended", w.history.Unsettled)
	})
}

// countJobs reads how many jobs wait, and how many have died.
func (w *memory) countJobs(ctx context.Context) error {
	delayed, err := w.process.ScheduleStats(ctx, memoryTopic)
	if err != nil {
		return err
	}
	info, err := w.process.DescribeSubscription(ctx, memoryTopic, memoryQueue)
	if err != nil {
		return err
	}
	w.history.Unsettled, w.history.Dead = uint64(delayed.Waiting), 0
	for _, p := range info.Partitions {
		w.history.Unsettled += p.Counts.Ready + p.Counts.Leased + p.Counts.Retrying
		w.history.Dead += p.Counts.Dead
	}
	return nil
}

// Check implements Workload.
func (w *memory) Check(ctx context.Context) error {
	const maintenance = 15 * time.Second // frees the IDs of idle partitions, which the other nodes then hear of
	Sleep(ctx, memoryIDWindow+maintenance)
	err := Eventually(ctx, func() error { return errors.Join(w.countJobs(ctx), w.countMessages(ctx)) })
	if err != nil {
		return err
	}
	err = Eventually(ctx, func() error {
		_, err := w.repeater.Send(ctx, client.Message{Topic: memoryTopic, ID: "last", Delay: time.Hour})
		w.history.AcceptsAgain = err == nil
		return unless(err, protocol.Quota)
	})
	w.Report(w.history.Check(w.Conditions()))
	return err
}

func (w *memory) countMessages(ctx context.Context) error {
	w.history.Letters = 0
	for _, p := range w.history.Publishes {
		p.Stored = 0
	}
	err := w.process.ReadAll(ctx, memoryTopic, func(r *client.Record) {
		if number, err := strconv.Atoi(string(r.Value)); err == nil {
			w.history.Publishes[number].Stored++
		}
	})
	if err != nil || w.history.Dead == 0 {
		return err
	}
	w.Reach("dead letter with a tiny budget")
	return w.process.ReadAll(ctx, memoryLetters, func(*client.Record) { w.history.Letters++ })
}
