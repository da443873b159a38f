package budget

import (
	"cmp"
	"slices"
)

// User is the state of one kind in one topic.
type User struct {
	Topic string // empty for NoTopic
	Kind  Kind
	Bytes int64
}

// Largest returns the n largest uses of memory, each one kind of state in one topic, the largest first. Health names
// them when the budget is full.
func (b *Budget) Largest(n int) []User {
	var users []User
	for _, t := range b.topicList() {
		for kind := range Kinds {
			u := User{Topic: t.name, Kind: kind, Bytes: t.byKind[kind].Load()}
			if at, _ := slices.BinarySearchFunc(users, u, largerFirst); at < n && u.Bytes > 0 {
				users = slices.Insert(users, at, u)
				users = users[:min(n, len(users))]
			}
		}
	}
	return users
}

func largerFirst(x, y User) int {
	return cmp.Or(cmp.Compare(y.Bytes, x.Bytes), cmp.Compare(x.Topic, y.Topic), cmp.Compare(x.Kind, y.Kind))
}

// TopicUsage is the state of all kinds in one topic.
type TopicUsage struct {
	Name  string
	Bytes int64
	Limit int64 // from which this node's budget refuses more state for its messages
}

// LargestTopic returns the topic that has the most state. Its Bytes are 0 if no topic has any.
func (b *Budget) LargestTopic() (largest TopicUsage) {
	for _, t := range b.topicList() {
		bytes := t.used.Load()
		larger := bytes > largest.Bytes || bytes == largest.Bytes && t.name < largest.Name
		if t.id != NoTopic && larger {
			largest = TopicUsage{Name: t.name, Bytes: bytes}
		}
	}
	largest.Limit = allowance(IDs, largest.Bytes, b.Free())
	return largest
}

// Percent returns how full the budget is. It is 100 while the largest topic has no more room.
func (b *Budget) Percent() int {
	largest := b.LargestTopic().Bytes
	needed := float64(b.Used()) + float64(largest)/3 // three quarters for the topic leave a third of its size free
	return int(min(100, 100*needed/float64(max(1, b.Limit()))))
}

func (b *Budget) topicList() []*topic {
	b.mu.Lock()
	defer b.mu.Unlock()
	list := make([]*topic, 0, len(b.topics))
	for _, t := range b.topics {
		list = append(list, t)
	}
	return list
}
