package redrive

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

const maxErrors = 10 // errors that are returned; all are counted

// Stats is client.Stats, which documents it.
type Stats struct {
	Redriven  uint64
	Left      uint64
	Failed    uint64
	Topics    map[string]uint64
	Cancelled uint64
}

// leave counts a letter that the caller left out.
func (r *redrive) leave() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stats.Left++
}

// count adds a finished move of the letter d to the statistics; topic is its destination. Refusals by a topic at
// max_backlog are collected separately, so that they become one error for the topic instead of one for each letter.
func (r *redrive) count(topic string, d *queue.Delivery, err error) {
	switch {
	case err != nil && r.o.Drop:
		r.fail(d, fmt.Errorf("drop %v: %w", d, err))
	case producer.IsBacklogFull(err):
		r.full.add(topic, err)
		r.mu.Lock()
		r.failed = append(r.failed, d)
		r.mu.Unlock()
	case err != nil:
		r.fail(d, fmt.Errorf("redrive %v to %s: %w", d, topic, r.explainRefusal(topic, d.Record, err)))
	default:
		r.mu.Lock()
		r.stats.Redriven++
		r.stats.Topics[topic]++
		r.mu.Unlock()
	}
}

// fail counts a letter that could not be moved. If d is not nil, releaseHeld releases it later.
func (r *redrive) fail(d *queue.Delivery, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stats.Failed++
	if len(r.errs) < maxErrors {
		r.errs = append(r.errs, err)
	}
	if d != nil {
		r.failed = append(r.failed, d)
	}
}

// letterError adds a letter's address to an error that lacks it.
func letterError(rec *wire.Record, err error) error {
	address := protocol.Address{Topic: rec.Topic, Partition: rec.Partition, Offset: rec.Offset}.String()
	if strings.Contains(err.Error(), address) {
		return err
	}
	return fmt.Errorf("redrive %s: %w", address, err)
}

// fullTopics holds the topics for which a redrive has given up waiting at max_backlog. It is safe for concurrent use.
type fullTopics struct {
	mu     sync.Mutex
	topics map[string]fullTopic
}

type fullTopic struct {
	letters uint64 // that did not fit
	first   error
}

// add counts a letter that did not fit.
func (f *fullTopics) add(topic string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	t, known := f.topics[topic]
	if !known {
		t.first = err
	}
	t.letters++
	f.topics[topic] = t
}

// report returns the number of letters that did not fit, and one error for each topic.
func (f *fullTopics) report() (letters uint64, errs []error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(f.topics)) {
		t := f.topics[name]
		letters += t.letters
		errs = append(errs, fmt.Errorf("%s did not fit into %s: %w", display.Count(t.letters, "dead letter"), name, t.first))
	}
	return letters, errs
}

// Has implements producer.FullTopics.
func (f *fullTopics) Has(topic string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, known := f.topics[topic]
	return known
}
