package client

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/display"
)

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

// refusesAgain reports whether err is a refusal by max_backlog from a topic for which the redrive has already given up
// waiting. Such a refusal is not retried. f may be nil.
func (f *fullTopics) refusesAgain(topic string, err error) bool {
	if f == nil || !IsBacklogFull(err) {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	_, known := f.topics[topic]
	return known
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
