package clienttest

import (
	"errors"
	"io"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/protocol"
)

// data collects one frame of a PRODUCE run. After the last, it validates and appends the run, and answers with an ACK
// for each part, or a refusal.
func (c *memoryConn) data(f []byte) error {
	if uint32(len(f)) > c.left {
		return io.ErrUnexpectedEOF
	}
	p := c.handles[c.run.Handle()]
	if p == nil {
		return errors.New("unknown handle")
	}
	c.frames = append(c.frames, f...)
	if c.left -= uint32(len(f)); c.left > 0 {
		return nil
	}
	run, err := protocol.CheckRun(c.frames, protocol.DefaultMessageBytes)
	if err != nil {
		return c.refuseRun(err)
	}
	if protocol.Frame(run.Bytes).HasIDs() {
		return c.refuseRun(&protocol.Error{Code: protocol.Unsupported, Detail: "message IDs"})
	}
	base, parts, err := c.m.appendRun(p, &run)
	switch {
	case err != nil:
		return c.refuseRun(err)
	case c.run.Level() == protocol.LevelNone:
		return nil
	case parts == nil:
		return c.ack(producerstate.Part{Base: base, Records: uint32(run.Records)}, 0)
	}
	for i, part := range parts {
		flags := uint8(0)
		if part.Duplicate {
			flags |= protocol.AckDuplicate
		}
		if i+1 < len(parts) {
			flags |= protocol.AckMore
		}
		if err := c.ack(part, flags); err != nil {
			return err
		}
	}
	return nil
}

func (c *memoryConn) ack(p producerstate.Part, flags uint8) error {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	c.run.PutAck(protocol.LevelWritten, protocol.OK, c.run.Handle(), p.Base, p.Records, 0)
	c.run.SetAckFlags(flags)
	_, err := c.nc.Write(c.run[:])
	return err
}

func (c *memoryConn) refuseRun(why error) error {
	e := protocol.AsError(why)
	payload := e.AppendTo(nil)
	var h protocol.Header
	h.PutAck(protocol.LevelNone, e.Code, c.run.Handle(), c.run.Offset(), 0, len(payload))
	return c.write(h[:], payload)
}

// appendRun appends the batches of a run that are not duplicates. parts is nil if there were no duplicates, and the run
// is then stored from base on.
func (m *Memory) appendRun(p *memoryPart, run *protocol.Run) (base uint64, parts []producerstate.Part, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	t := &p.producers
	defer t.Done()
	base = p.end
	if parts, err = t.Take(run, false, math.MaxUint64); err != nil {
		if errors.Is(err, producerstate.ErrRepeats) {
			err = &protocol.Error{Code: protocol.OutOfSequence, Detail: "a run contains the same batch twice"}
		}
		return 0, nil, err
	}
	taken := t.Taken()
	for i := range taken {
		taken[i].Base, taken[i].At = p.end, 1
		m.store(p, taken[i].Run.Bytes)
	}
	t.Commit()
	t.Place(parts)
	return base, parts, nil
}

// store appends frames. The caller holds mu.
func (m *Memory) store(p *memoryPart, frames []byte) {
	for len(frames) > 0 {
		f := protocol.Frame(frames[:protocol.HeaderOf(frames).FrameSize()])
		frames = frames[len(f):]
		records := f.Header().RecordCount()
		if !m.o.Discard {
			stored := slices.Clone(f)
			m.clock++
			stamp := protocol.Stamp{Timestamp: m.clock, Offset: p.end, Index: uint64(len(p.frames) + 1), Term: 1}
			stamp.Apply(stored)
			p.frames = append(p.frames, stored)
		}
		p.end += uint64(records)
	}
	if !m.o.Discard {
		m.wake()
	}
}

// initProducer answers PRODUCER_INIT. The caller holds mu.
func (c *memoryConn) initProducer(handle uint32, args []byte) (Message, error) {
	var m protocol.ProducerInit
	if err := m.Decode(args); err != nil {
		return nil, err
	}
	p := c.handles[handle]
	if p == nil {
		return nil, &protocol.Error{Code: protocol.UnknownHandle}
	}
	if m.ProducerID == 0 {
		return &protocol.ProducerInitReply{ProducerID: max(1, rand.Uint64())}, nil
	}
	epoch, record, err := p.producers.Begin(m)
	if err != nil || !record {
		return &protocol.ProducerInitReply{ProducerID: m.ProducerID, Epoch: epoch}, err
	}
	r := protocol.ProducerRecord{ProducerID: m.ProducerID, Epoch: epoch, Claim: m.Claim}
	if _, err := p.producers.Replay(protocol.AppendControl(nil, protocol.ControlProducer, nil, r.AppendTo(nil))); err != nil {
		return nil, err
	}
	return &protocol.ProducerInitReply{ProducerID: r.ProducerID, Epoch: r.Epoch}, nil
}
