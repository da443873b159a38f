package broker

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
)

// topicTable has a broker's topics by name. It sorts them once after a change instead of for every page of a list.
type topicTable struct {
	byName  sync.Map // name → *Topic
	changes atomic.Uint64
	sorted  atomic.Pointer[sortedTopics]
}

// sortedTopics is the table after at least so many changes.
type sortedTopics struct {
	changes uint64
	list    []*Topic
	byID    map[uint64]*Topic
}

func (all *topicTable) get(name string) (*Topic, bool) {
	v, _ := all.byName.Load(name)
	t, ok := v.(*Topic)
	return t, ok
}

func (all *topicTable) put(t *Topic) {
	all.byName.Store(t.name, t)
	all.changes.Add(1)
}

// putNew adds a topic unless its name is taken, and reports whether it did.
func (all *topicTable) putNew(t *Topic) bool {
	_, taken := all.byName.LoadOrStore(t.name, t)
	all.changes.Add(1)
	return !taken
}

// remove removes a topic, unless another one has taken its name.
func (all *topicTable) remove(t *Topic) {
	all.byName.CompareAndDelete(t.name, t)
	all.changes.Add(1)
}

// inOrder returns the topics by name. The list is shared and must not be changed.
func (all *topicTable) inOrder() []*Topic { return all.snapshot().list }

// withID returns the topic that has an ID, or nil.
func (all *topicTable) withID(id uint64) *Topic { return all.snapshot().byID[id] }

func (all *topicTable) snapshot() *sortedTopics {
	changes := all.changes.Load()
	if s := all.sorted.Load(); s != nil && s.changes == changes {
		return s
	}
	var list []*Topic
	for _, v := range all.byName.Range {
		list = append(list, v.(*Topic))
	}
	slices.SortFunc(list, func(x, y *Topic) int { return cmp.Compare(x.name, y.name) })
	s := &sortedTopics{changes, list, make(map[uint64]*Topic, len(list))}
	for _, t := range list {
		s.byID[t.id] = t
	}
	all.sorted.Store(s)
	return s
}
