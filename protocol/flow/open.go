package flow

import (
	"cmp"
	"slices"
)

// MaxPage bounds the flows of a Page.
const MaxPage = 100

// Cursor orders flows by age, in the same way in all partitions. The zero value precedes all flows.
type Cursor struct {
	At        int64 `wire:"means=time"`
	TopicID   uint64
	Partition uint32
	Offset    uint64
}

// Compare is negative if c is the older one.
func (c Cursor) Compare(other Cursor) int {
	return cmp.Or(cmp.Compare(c.At, other.At), cmp.Compare(c.TopicID, other.TopicID),
		cmp.Compare(c.Partition, other.Partition), cmp.Compare(c.Offset, other.Offset))
}

// Cursor returns the flow's place in a list.
func (o Origin) Cursor() Cursor { return Cursor{o.At, o.TopicID, o.First.Partition, o.First.Offset} }

// Open is a flow that has unfinished steps in one partition of a queue. Its Depth is the highest of those.
type Open struct {
	Origin
	Jobs    uint64 // steps that are ready, leased or retrying
	Delayed uint64 // steps that are not due yet
	Batches uint64 // callbacks that wait for their parts

	// The job that returned its oldest running batch, or else its oldest unfinished step.
	Offset uint64 // protocol.NoStop if that is delayed
	Ticket uint64
	Type   string
}

// Page lists open flows, the oldest first. A flow with steps in several partitions is in the page of each.
//
//wire:message name=JobFlowsPage,label=JOB_FLOWS reply,as=encodedPage
type Page struct {
	Flows []Open
	More  bool
}

// Add adds some unfinished steps to the entry of their flow, or creates that entry. The page keeps only the limit
// oldest flows, and sets More when it drops one. The job that an entry shows is the one from the first call for its
// flow.
func (p *Page) Add(steps Open, limit int) {
	at, listed := slices.BinarySearchFunc(p.Flows, steps.Cursor(), func(o Open, c Cursor) int { return o.Cursor().Compare(c) })
	if listed {
		o := &p.Flows[at]
		o.Depth = max(o.Depth, steps.Depth)
		o.Jobs += steps.Jobs
		o.Delayed += steps.Delayed
		o.Batches += steps.Batches
		return
	}
	p.Flows = slices.Insert(p.Flows, at, steps)
	if len(p.Flows) > limit {
		p.Flows, p.More = p.Flows[:limit], true
	}
}
