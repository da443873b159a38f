package flow

import "github.com/millrace-mq/millrace/protocol"

// List asks for the flows that have unfinished steps in a partition of a queue, oldest first.
//
//wire:message name=JobFlows,label=JOB_FLOWS
type List struct {
	Partition uint32
	Queue     string `wire:"name=name"`    // of the queue
	After     Cursor `wire:"prefix=after"` // with the next three: the first job of the last flow of the previous page; 0 for the first page
	Limit     uint32 // 1 to 100
}

// encodedPage is a Page on the wire.
//
//wire:part unlisted
type encodedPage struct {
	More  bool
	Flows []encodedOpen `wire:"max=MaxPage"` // at most 100
}

type encodedOpen struct {
	First      Cursor `wire:"prefix=first"` // when its first job was published
	FirstTopic string
	Depth      uint64 // the most jobs that have led to one of its steps
	Jobs       uint64 // ready, leased and retrying steps
	Delayed    uint64 // delayed steps
	Batches    uint64 // callbacks that wait
	Offset     uint64 // of its current job; 2^64-1 if that is delayed
	Ticket     uint64 // of that job if it is delayed
	Type       string // of that job
}

func (m *Page) appendTo(dst []byte) []byte {
	page := encodedPage{More: m.More}
	for _, o := range m.Flows {
		page.Flows = append(page.Flows, encodedOpen{o.Cursor(), o.First.Topic, o.Depth, o.Jobs, o.Delayed, o.Batches, o.Offset, o.Ticket, o.Type})
	}
	return page.appendTo(dst)
}

func (m *Page) decode(f *protocol.Fields) {
	var page encodedPage
	page.decode(f)
	*m = Page{More: page.More}
	protocol.Room(&m.Flows, len(page.Flows))
	for _, e := range page.Flows {
		first := protocol.Address{Topic: e.FirstTopic, Partition: e.First.Partition, Offset: e.First.Offset}
		origin := Origin{First: first, TopicID: e.First.TopicID, At: e.First.At, Depth: e.Depth}
		m.Flows = append(m.Flows, Open{origin, e.Jobs, e.Delayed, e.Batches, e.Offset, e.Ticket, e.Type})
	}
}
