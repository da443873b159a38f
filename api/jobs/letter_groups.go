package jobs

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// maxGroupQueues bounds the queues that a group names, and also the consumer groups.
const maxGroupQueues = 100

// LetterGroup is dead letters that have something in common.
type LetterGroup struct {
	Name          string
	Count         uint64
	First, Last   time.Time // of their deaths
	Example       protocol.Address
	Reason, Error string // of the example
	ErrorsDiffer  bool
	Queues        []string // in which they died, sorted
	Groups        []string // the consumer groups in which they died, sorted
}

// LetterGroups counts dead letters by the names of their groups.
type LetterGroups map[string]*LetterGroup

// Fits reports whether a letter can be added to the named group without exceeding most groups. A group that exists
// always has room.
func (groups LetterGroups) Fits(name string, most int) bool {
	return len(groups) < most || groups[name] != nil
}

// Add counts a letter in the named group.
func (groups LetterGroups) Add(name string, d *Letter) {
	g, died := groups[name], d.DiedAt()
	if g == nil {
		g = &LetterGroup{Name: name, First: died, Example: d.Address, Reason: d.Reason, Error: d.Error}
		groups[name] = g
	}
	g.Count++
	g.Queues = withName(g.Queues, d.Subscription)
	g.Groups = withName(g.Groups, d.Group)
	g.ErrorsDiffer = g.ErrorsDiffer || d.Error != g.Error
	if died.Before(g.First) { // partitions are read in sequence
		g.First = died
	}
	g.Last = later(g.Last, died)
}

// withName adds a name to a sorted list, unless it is empty or the list is full.
func withName(names []string, name string) []string {
	at, listed := slices.BinarySearch(names, name)
	if name == "" || listed || len(names) == maxGroupQueues {
		return names
	}
	return slices.Insert(names, at, name)
}

// Sorted returns the groups, the most frequent first, and otherwise by name.
func (groups LetterGroups) Sorted() []*LetterGroup {
	return slices.SortedFunc(maps.Values(groups), func(a, b *LetterGroup) int { return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Name, b.Name)) })
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
