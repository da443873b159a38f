package coordinator

import (
	"maps"
	"slices"
	"sync"
)

// watchers records which coordinators read or await each topic, so that a change to a topic wakes only those
// coordinators.
//
// Ownership: safe for concurrent use. Its lock is taken last. Bounds: the topics of each coordinator.
type watchers struct {
	mu      sync.Mutex
	byTopic map[string]map[*coordinator]struct{}
	changed map[string]struct{} // keys of byTopic whose coordinators have yet to review them
}

func (w *watchers) add(topic string, g *coordinator) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byTopic[topic] == nil {
		w.byTopic[topic] = make(map[*coordinator]struct{})
	}
	w.byTopic[topic][g] = struct{}{}
}

func (w *watchers) remove(topic string, g *coordinator) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.byTopic[topic], g)
	if len(w.byTopic[topic]) == 0 {
		delete(w.byTopic, topic)
		delete(w.changed, topic)
	}
}

// noteChange records that a topic has changed, and reports whether that concerns any coordinator.
func (w *watchers) noteChange(topic string) (watched bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, watched = w.byTopic[topic]; watched {
		w.changed[topic] = struct{}{}
	}
	return watched
}

// hasChanges reports whether takeChanged would return a coordinator.
func (w *watchers) hasChanges() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.changed) > 0
}

// takeChanged returns the coordinators whose topics have changed since the last call.
func (w *watchers) takeChanged() []*coordinator {
	w.mu.Lock()
	defer w.mu.Unlock()
	concerned := make(map[*coordinator]struct{})
	for topic := range w.changed {
		maps.Copy(concerned, w.byTopic[topic])
	}
	clear(w.changed)
	return slices.Collect(maps.Keys(concerned))
}
