package service

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// selected serves the requests that inspect, retry, dead-letter, purge or cancel selected messages of a queue; the
// opcode says which. A message of an aborted transaction is reported as such, because the queue would show it as acked.
func (c *call) selected(m *jobwire.Selection) (Reply, error) {
	if err := protocol.ValidGroup(m.Name); err != nil {
		return nil, err
	}
	p, err := c.partition(m.Partition)
	if err != nil {
		return nil, err
	}
	var report jobwire.Report
	if c.opcode == protocol.OpMessageInspect {
		report, err = p.Jobs().Inspect(c.ctx, m)
	} else {
		report, err = p.Act(c.ctx, c.opcode, m, c.user())
	}
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	for i, offset := range m.Offsets {
		if p.Tracker().CountAborted(offset, offset+1) > 0 { // the queue counts it as acked
			report.Items[i] = jobwire.Item{State: protocol.StateAny, Error: jobwire.ReasonAborted}
		}
	}
	return Counted{&report, len(report.Items)}, nil
}

var (
	_, _ = serve(protocol.OpMessageRetry, (*call).selected), serve(protocol.OpMessageDead, (*call).selected)
	_, _ = serve(protocol.OpMessagePurge, (*call).selected), serve(protocol.OpMessageInspect, (*call).selected)
	_    = serve(protocol.OpMessageCancel, (*call).selected)
)
