package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

const currentTopic = "current"

// currentPartitions gives most nodes one to lead.
const currentPartitions = 3

// current makes one change at a time through a random node, and reads it back through every node. Its partitions are
// otherwise idle, so a leader that was cut off has no pending write that would keep it from answering.
type current struct {
	*Env
	nodes     []*Process // each uses only one node
	producers []*client.Producer

	mu      sync.Mutex
	history model.Current
}

func newCurrent(e *Env) Workload {
	return &current{Env: e, history: model.Current{Logs: make([]model.CurrentLog, currentPartitions)}}
}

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
	settings := w.TopicSettings(currentTopic)
	settings.Set("partitions", fmt.Sprint(currentPartitions))
	if err := settings.CreateTopic(ctx, w.nodes[0]); err != nil {
		return err
	}
	if w.On("current.reads", 90) {
		for partition := range uint32(currentPartitions) {
			w.Repeat(fmt.Sprint("current reads ", partition), 150*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
				w.publishAndRead(ctx, rng, partition)
			})
		}
	}
	if w.On("current.queues", 70) {
		w.Repeat("current queues", 500*time.Millisecond, w.createAndDelete)
	}
	return nil
}

func (w *current) publishAndRead(ctx context.Context, rng *rand.Rand, partition uint32) {
	limited, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	var ack client.Ack
	node := rng.IntN(len(w.nodes))
	call, err := w.Call(func() (err error) {
		ack, err = w.producers[node].Send(limited, client.Message{Topic: currentTopic, Partition: client.Partition(partition)})
		return err
	})
	w.Note(w.nodes[node].Name, "publishes %d@%d, error %v", partition, ack.Offset, err)
	if err != nil {
		return
	}
	w.mu.Lock()
	log := &w.history.Logs[partition]
	log.Publishes = append(log.Publishes, model.Change[uint64]{Call: call, Value: ack.Offset})
	w.mu.Unlock()
	Sleep(ctx, time.Microsecond) // the model orders requests by their times
	var reads sync.WaitGroup
	for _, p := range w.nodes {
		reads.Go(func() { w.readEnd(ctx, p, partition) })
	}
	reads.Wait()
}

func (w *current) readEnd(ctx context.Context, p *Process, partition uint32) {
	ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	since := w.Now()
	offsets, err := p.Offsets(ctx, currentTopic, protocol.End, partition)
	if err != nil || offsets[0].Status != protocol.OK {
		return // a node may refuse, but must not be wrong
	}
	w.Note(p.Name, "sees the end %d@%d", partition, offsets[0].Offset)
	w.mu.Lock()
	defer w.mu.Unlock()
	log := &w.history.Logs[partition]
	log.Ends = append(log.Ends, model.View[uint64]{Look: model.Look{Since: since, At: w.Now()}, Value: offsets[0].Offset})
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
