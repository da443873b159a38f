package delaystate

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// dueLister pages through a book as its owner does.
type dueLister struct {
	Book
	random   *rand.Rand
	last     uint64 // index
	examined int
}

func newDueLister(tickets int) *dueLister {
	l := &dueLister{random: rand.New(rand.NewPCG(1, 2))}
	for range tickets {
		l.add()
	}
	return l
}

// someTime is often the same for several tickets.
func (l *dueLister) someTime() int64 { return 1e9 * (1 + l.random.Int64N(500)) }

func (l *dueLister) add() {
	l.last++
	l.Add(Ticket{Index: l.last, Due: l.someTime()})
}

func (l *dueLister) all() []Ticket { return l.List(0, 0, math.MaxInt, nil) }

func (l *dueLister) page(after Ticket, n int) []Ticket {
	page, search := l.ByDue(after, n)
	if search == nil {
		return page
	}
	for _, t := range l.all() {
		l.examined++
		search.Examine(t)
	}
	return search.End()
}

func TestListingByDueExaminesEachTicketABoundedNumberOfTimes(t *testing.T) {
	for _, tickets := range []int{1500, 6000} {
		l := newDueLister(tickets)
		var listed []Ticket
		for page := l.page(Ticket{}, 4); len(page) > 0; page = l.page(page[len(page)-1], 4) {
			listed = append(listed, page...)
		}
		require.True(t, slices.Equal(slices.SortedFunc(slices.Values(l.all()), byDue), listed))
		require.Less(t, l.examined/tickets, 80)
	}
}

func TestPagesByDueShowChangesSinceTheLastSearch(t *testing.T) {
	const tickets, size = 1000, 2
	l := newDueLister(tickets)
	var after Ticket
	for range 300 {
		want := slices.DeleteFunc(l.all(), func(t Ticket) bool { return byDue(t, after) <= 0 })
		slices.SortFunc(want, byDue)
		require.Equal(t, want[:size], l.page(after, size))
		near := want[l.random.IntN(3*size)]
		switch l.random.IntN(6) {
		case 0:
			l.Cancel(near.Index)
		case 1:
			l.Move(near.Index, l.someTime())
		case 2:
			l.Move(1+l.random.Uint64N(l.last), near.Due)
		case 3:
			l.last++
			l.Add(Ticket{Index: l.last, Due: near.Due})
		case 4:
			after.Due -= 1e9 // another reader is behind
			continue
		}
		after = want[size-1]
	}
}
