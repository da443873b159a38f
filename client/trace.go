package client

import (
	"context"
	"iter"

	"github.com/millrace-mq/millrace/protocol"
)

// Trace yields the events of messages in m.Partition, in order for each message. A search by key or header covers
// m.From up to m.To, whose zero value is the end. An error is yielded last.
func (c *Client) Trace(ctx context.Context, topic string, m protocol.Trace) iter.Seq2[protocol.TraceEvent, error] {
	return func(yield func(protocol.TraceEvent, error) bool) {
		search := m.Kind == protocol.TraceKey || m.Kind == protocol.TraceHeader
		ask := m // each loop over the iterator begins at m.From
		if ask.To == (protocol.Position{}) {
			ask.To = protocol.End
		}
		page, previousNext := protocol.TraceReply{More: true}, uint64(0)
		for first := true; page.More; first = false {
			err := c.askTopic(ctx, protocol.OpTrace, topic, &ask, &page)
			if err == nil && page.More && search && !first && page.Next <= previousNext {
				err = pagingStuck(protocol.OpTrace)
			}
			if err != nil {
				yield(protocol.TraceEvent{}, err)
				return
			}
			for i := range page.Events {
				if !yield(page.Events[i], nil) {
					return
				}
			}
			// Only a search can be continued with another request.
			if page.More && !search {
				left := protocol.Address{Topic: topic, Partition: m.Partition, Offset: page.Next}
				yield(protocol.TraceEvent{}, &protocol.Error{Code: protocol.TooLarge, Detail: "too many messages for one response; the next is " + left.String()})
				return
			}
			previousNext = page.Next
			ask.From = protocol.At(page.Next)
		}
	}
}
