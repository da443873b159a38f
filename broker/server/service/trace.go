package service

import (
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
)

// TRACE scans the log on the caller's goroutine until the context ends.
var _ = serve(protocol.OpTrace, func(c *call, m *protocol.Trace) (Reply, error) {
	switch {
	case m.Kind > protocol.TraceHeader:
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("trace of kind %d", m.Kind)}
	case m.Kind == protocol.TraceHeader && len(m.Name) > protocol.MaxHeaderName:
		return nil, &protocol.Error{Code: protocol.TooLarge, Detail: "header name", Actual: uint64(len(m.Name)), Limit: protocol.MaxHeaderName, Setting: "header_name"}
	}
	p, err := c.partition(m.Partition)
	if err != nil {
		return nil, err
	}
	reply, err := p.Trace(c.ctx, m)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return Counted{&reply, len(reply.Events)}, nil
})
