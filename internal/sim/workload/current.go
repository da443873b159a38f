package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/sim/model"
	"github.com/millrace-mq/millrace/protocol"
)

const currentTopic = "current"

// current makes one change at a time through a random node, and reads it back through every node. Its partition is
// otherwise idle, so a leader that was cut off has no pending write that would keep it from answering.
type current struct {
	*Env
	nodes     []*Process // each uses only one node
	producers []*client.Producer

	mu      sync.Mutex
	history model.Current
}

func newCurrent(e *Env) Workload { return &current{Env: e} }

// Start implements Workload.
func (w *current) Start(ctx context.Context) error {
	for i, addr := range w.Addrs {
		p, err := w.ConnectTo(ctx, fmt.Sprint("current@", i), addr)
		if err != nil {
			return err
		}
		producer, err := p.NewProducer()
		if err != nil {
			return err
		}
		w.nodes, w.producers = append(w.nodes, p), append(w.producers, producer)
	}
	if err := w.TopicSettings(currentTopic).CreateTopic(ctx, w.nodes[0]); err != nil {
		return err
	}
	if w.On("current.reads", 90) {
		w.Repeat("current reads", 100*time.Millisecond, w.publishAndRead)
	}
	if w.On("current.queues", 70) {
		w.Repeat("current queues", 500*time.Millisecond, w.createAndDelete)
	}
	return nil
}

func (w *current) publishAndRead(ctx context.Context, rng *rand.Rand) {
	limited, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	var ack client.Ack
	node := rng.IntN(len(w.nodes))
	call, err := w.Call(func() (err error) {
		ack, err = w.producers[node].Send(limited, client.Message{Topic: currentTopic})
		return err
	})
	w.Note(w.nodes[node].Name, "publishes offset %d, error %v", ack.Offset, err)
	if err != nil {
		return
	}
	w.mu.Lock()
	w.history.Publishes = append(w.history.Publishes, model.Change[uint64]{Call: call, Value: ack.Offset})
	w.mu.Unlock()
	Sleep(ctx, time.Microsecond) // the model orders requests by their times
	var reads sync.WaitGroup
	for _, p := range w.nodes {
		reads.Go(func() { w.readEnd(ctx, p) })
	}
	reads.Wait()
}

func (w *current) readEnd(ctx context.Context, p *Process) {
	ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	since := w.Now()
	offsets, err := p.Offsets(ctx, currentTopic, protocol.End, 0)
	if err != nil || offsets[0].Status != protocol.OK {
		return // a node may refuse, but must not be wrong
	}
	w.Note(p.Name, "sees the end %d", offsets[0].Offset)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.Ends = append(w.history.Ends, model.View[uint64]{Look: model.Look{Since: since, At: w.Now()}, Value: offsets[0].Offset})
}

func (w *current) createAndDelete(ctx context.Context, rng *rand.Rand) {
	ctx, cancel := context.WithTimeout(ctx, patientTimeout)
	defer cancel()
	life := model.QueueLife{Name: fmt.Sprint("at-", w.Now().Microseconds())}
	p := OneOf(rng, w.nodes...)
	_, err := p.CreateSubscription(ctx, currentTopic, protocol.SubscriptionSpec{Name: life.Name, From: protocol.Start}, false)
	w.Note(p.Name, "creates queue %s, error %v", life.Name, err)
	life.FoundExisting = refusedWith(err, protocol.Exists)
	if err == nil {
		p = OneOf(rng, w.nodes...)
		err = p.DeleteSubscription(ctx, currentTopic, life.Name)
		w.Note(p.Name, "deletes queue %s, error %v", life.Name, err)
		life.FoundMissing = refusedWith(err, protocol.UnknownSubscription)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.Queues = append(w.history.Queues, life)
}

// refusedWith reports whether err has a code, and promises that the request had no effect.
func refusedWith(err error, code protocol.Code) bool {
	return errors.Is(err, code) && OutcomeOf(err) == model.Refused
}

// Drain implements Workload.
func (w *current) Drain(context.Context) error { return nil }

// Check implements Workload.
func (w *current) Check(context.Context) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.Report(w.history.Check())
	return nil
}
