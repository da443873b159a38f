package broker

import (
	"cmp"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/protocol/txn"
)

// topicTable has a broker's topics by name, by ID and in the order of their names. Lookups take no lock.
type topicTable struct {
	byName sync.Map // name → *Topic; written under mu
	byID   sync.Map // ID → *Topic; written under mu

	mu     sync.Mutex
	sorted []*Topic // the values of byName
	shared []*Topic // the copy of sorted that inOrder returns; nil after a change
	names  []string // what publicNames returns; nil after a change
}

func (all *topicTable) get(name string) (*Topic, bool) {
	v, _ := all.byName.Load(name)
	t, ok := v.(*Topic)
	return t, ok
}

// withID returns the topic that has an ID, or nil.
func (all *topicTable) withID(id uint64) *Topic {
	v, _ := all.byID.Load(id)
	t, _ := v.(*Topic)
	return t
}

// position returns where a name is in sorted, or where it belongs; mu is held.
func (all *topicTable) position(name string) (i int, taken bool) {
	return slices.BinarySearchFunc(all.sorted, name, func(t *Topic, name string) int { return cmp.Compare(t.name, name) })
}

// put adds a topic. An earlier one with its name is then found only by its ID, until it is removed.
func (all *topicTable) put(t *Topic) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if i, taken := all.position(t.name); taken {
		all.sorted[i] = t
	} else {
		all.sorted = slices.Insert(all.sorted, i, t)
	}
	all.shared, all.names = nil, nil
	all.byID.Store(t.id, t)
	all.byName.Store(t.name, t)
}

// remove removes a topic, but not another one that has taken its name.
func (all *topicTable) remove(t *Topic) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.byID.CompareAndDelete(t.id, t)
	if all.byName.CompareAndDelete(t.name, t) {
		i, _ := all.position(t.name)
		all.sorted = slices.Delete(all.sorted, i, i+1)
		all.shared, all.names = nil, nil
	}
}

// inOrder returns the topics by name. The list is shared and must not be changed.
func (all *topicTable) inOrder() []*Topic {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.shared == nil {
		all.shared = slices.Clone(all.sorted)
	}
	return all.shared
}

// publicNames returns the sorted names of all topics, without the hidden one of the transaction coordinators. The list
// is cached until the next change, and must not be modified.
func (all *topicTable) publicNames() []string {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.names == nil {
		all.names = make([]string, 0, len(all.sorted))
		for _, t := range all.sorted {
			if t.name != txn.Topic {
				all.names = append(all.names, t.name)
			}
		}
	}
	return all.names
}

// TopicNames returns the names of Broker.Topics. The list is shared and must not be changed.
func (b *Broker) TopicNames() []string { return b.topics.publicNames() }
