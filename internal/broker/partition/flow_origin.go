package partition

import (
	"github.com/millrace-mq/millrace/internal/message/deadheader"
	"github.com/millrace-mq/millrace/internal/message/flow"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
)

// stampOrigin gives the steps of an ending the origin of their job. If the job's message is gone or damaged, the flow
// begins at that job, with an unknown age.
func stampOrigin(p *Partition, m *txn.Request, e *flow.Ending) error {
	log, err := p.ready()
	if err != nil {
		return err
	}
	c := recordCursor{reader: log.FrameReader()}
	defer c.reader.Close()
	origin := c.originAt(p.asTarget(), m.Input.Acks[0].Base)
	if isDiskFailure(c.err) {
		return p.at(c.err)
	}
	if origin.At == 0 {
		origin.Index, origin.At = log.Written().Index, p.rt.Now()
	}
	origin.Depth++
	for i := range m.Shares {
		if m.Shares[i].Frames, err = flow.WithOrigin(m.Shares[i].Frames, origin); err != nil {
			return err
		}
	}
	if e.Callback, err = flow.WithOrigin(e.Callback, origin); err != nil {
		return err
	}
	m.Flow = e.Encode()
	return nil
}

// RemoveOrigins makes the messages of a transaction that returns no steps begin new flows, even if they have copied the
// headers of a step. Once stored, they look like steps from another topic. A redrive keeps its origins.
func RemoveOrigins(m *txn.Request) (err error) {
	redrives := m.Input.Name == DeadLetterSubscription || m.Input.Name == jobwire.SQSSubscription
	if m.Flow != nil || redrives {
		return nil
	}
	for i := range m.Shares {
		share := &m.Shares[i]
		if share.Frames, err = flow.WithoutOrigin(share.Frames); err != nil {
			return err
		}
	}
	return nil
}

// isRedriven reports whether the record that was read last is the copy of a dead job. A step is addressed in the same way.
func (c *recordCursor) isRedriven(record *protocol.Record) bool {
	if _, redrives := deadheader.CutRedriven(record.Headers); redrives > 0 {
		return true
	}
	if !c.addressed {
		return false
	}
	_, isStep := record.Headers.Get(flow.HeaderParent)
	return !isStep
}

// mayBeStep is false for an ordinary publish, which begins a new flow even if it has copied the headers of a step.
func (c *recordCursor) mayBeStep(record *protocol.Record) bool {
	return c.relayed || c.addressed || c.isRedriven(record)
}

// stepOrigin returns the origin of the record that was read last, if that is a step.
func (c *recordCursor) stepOrigin(record *protocol.Record) (flow.Origin, bool) {
	if !c.mayBeStep(record) {
		return flow.Origin{}, false
	}
	return flow.OriginOf(record.Headers)
}

// origin returns the origin of the record that was read last in the partition here. It reads nothing more.
func (c *recordCursor) origin(here txn.Target, record *protocol.Record) flow.Origin {
	if o, isStep := c.stepOrigin(record); isStep {
		return o
	}
	o := firstJob(here, record.Offset)
	o.Index, o.At = c.published, c.appended
	if c.isRedriven(record) {
		o.Precision = flow.Redriven
	} else if c.delayed {
		o.Precision = flow.IndexOnly
	}
	return o
}

// originAt reads the origin of a job. At is 0 if it cannot be read.
func (c *recordCursor) originAt(here txn.Target, offset uint64) flow.Origin {
	record := c.at(offset)
	if record.Span == 0 {
		unknown := firstJob(here, offset)
		unknown.Precision = flow.Redriven
		return unknown
	}
	o := c.origin(here, &record)
	if o.IsStep() || o.Precision != flow.IndexOnly {
		return o
	}
	c.first = nil // the next read moves the frame
	if f, err := c.reader.Read(o.Index); err == nil && f.Opcode() == protocol.ControlSchedule {
		o.At, o.Precision = int64(f.Header().Timestamp()), flow.Exact
	}
	return o
}

func firstJob(here txn.Target, offset uint64) flow.Origin {
	return flow.Origin{First: protocol.Address{Topic: here.Topic, Partition: here.Partition, Offset: offset}, TopicID: here.ID}
}

// delayedStep returns the first message of a frame from a SCHEDULE record, and reports whether it is a step.
func delayedStep(f protocol.Frame) (protocol.Record, bool) {
	records := protocol.Records(f)
	if !txn.Unnumbered(f) || !records.Next() {
		return protocol.Record{}, false
	}
	_, isStep := records.Record.Headers.Get(flow.HeaderParent)
	return records.Record, isStep
}
