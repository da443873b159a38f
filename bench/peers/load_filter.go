package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
)

// selecting gives each client a queue that wants one type of a topic's events. It counts the events that they handle.
var selecting = &load{connect: (*contender).storeEvents, turn: (*contender).selectEvents, topicPerTurn: true}

// selection is the events of the load selecting.
type selection struct {
	events   int  // for each second of the table's turn; a turn lasts until they are handled
	types    int  // equally frequent
	ownTopic bool // only the wanted events are published, and the queue has no filter
}

// selector is a driver whose queues have filters.
type selector interface {
	// publishEvents takes types and values, and waits for the acknowledgements after each batch.
	publishEvents(ctx context.Context, topic string, events iter.Seq2[string, []byte]) error
	// createFilter creates a queue that starts at the first event.
	createFilter(ctx context.Context, topic, eventType string) error
	// workFilter returns when it has handled n events and the queue is empty. It fails if one has another type.
	workFilter(ctx context.Context, topic, eventType string, n int) error
}

var errNoFilters = errors.New("this side has no filters")

func eventType(i int) string { return fmt.Sprintf("event-%02d", i) }

func (c *contender) eventsOfEachType() int {
	return max(1, int(float64(c.selection.events)*c.window.Seconds())/c.selection.types)
}

// typedEvents yields rounds that have each type once, in random order, so that every batch has some of each.
func (c *contender) typedEvents(yield func(string, []byte) bool) {
	types := make([]string, c.selection.types)
	for i := range types {
		types[i] = eventType(i)
	}
	if c.selection.ownTopic {
		types = types[:c.clients]
	}
	rng := rand.New(rand.NewPCG(1, 2))
	for round := range c.eventsOfEachType() {
		rng.Shuffle(len(types), func(i, j int) { types[i], types[j] = types[j], types[i] })
		for i, name := range types {
			if !yield(name, c.values[(round*len(types)+i)%len(c.values)]) {
				return
			}
		}
	}
}

func (c *contender) storeEvents(ctx context.Context) error {
	s, ok := c.driver.(selector)
	if !ok {
		return errNoFilters
	}
	return s.publishEvents(ctx, c.topic, c.typedEvents)
}

// selectEvents also measures the creation of the queues, because a broker begins to examine stored events then.
func (c *contender) selectEvents(ctx context.Context) (t Turn, err error) {
	s, ok := c.driver.(selector)
	if !ok {
		return t, errNoFilters
	}
	each := c.eventsOfEachType()
	t.Load, err = c.timed(func() (int, error) {
		if err := concurrently(c.clients, func(i int) error { return s.createFilter(ctx, c.topic, eventType(i)) }); err != nil {
			return 0, err
		}
		return c.clients * each, concurrently(c.clients, func(i int) error { return s.workFilter(ctx, c.topic, eventType(i), each) })
	})
	return t, err
}
