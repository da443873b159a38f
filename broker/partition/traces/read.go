package traces

import (
	"context"
	"errors"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/broker/partition/traces/trace"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

// A trace.Finder turns records into the events of a trace. It is told which messages to watch, and is then fed the
// frames that may concern them. This file chooses and reads those frames.

// watched is the messages whose frames a Finder has been fed.
type watched struct {
	offsets []uint64 // ascending
	first   uint64   // the index of the first one's frame
}

// add makes a trace follow the message at offset, whose frame has that index.
func (w *watched) add(f *trace.Finder, offset, index uint64) {
	if len(w.offsets) == 0 {
		w.first = index
	}
	w.offsets = append(w.offsets, offset)
	f.Watch(offset)
}

// after is the range of the frames after an index.
func after(index uint64) logindex.Range {
	return logindex.Range{First: index + 1, Last: math.MaxUint64}
}

// feedHistory reads the records of what queues did with the watched messages, such as leases and acks, and gives them
// to f. An ack in a transaction is inside its TXN record, and is unwrapped. It stops once no later record can concern
// the messages, and then adds the delays of those that had one.
func (s *TraceSource) feedHistory(ctx context.Context, f *trace.Finder, w watched) error {
	if len(w.offsets) == 0 {
		return nil
	}
	plan := s.planMessages(w.offsets)
	_, err := logread.ScanRanges(ctx, s.Log, plan.ranges, after(w.first), func(frame protocol.Frame) (done bool, err error) {
		if frame.Opcode() == protocol.ControlTxn {
			if frame, err = inputOf(frame); err != nil {
				return false, err
			}
		}
		return plan.endWith(frame), f.Feed(frame)
	})
	if err != nil {
		return err
	}
	return s.feedTickets(ctx, f)
}

// inputOf is txn.InputOf. If the transaction is that of a job which emits events, its ack gets a reason that says so.
func inputOf(frame protocol.Frame) (protocol.Frame, error) {
	var record txn.Record
	if err := record.Decode(frame.Body()); err != nil {
		return nil, err
	}
	var acks protocol.SettleRecord
	endsOneJob := record.Opcode == protocol.ControlSettle && record.Flow == nil && acks.Decode(record.Input) == nil && len(acks.Items) == 1
	if endsOneJob && acks.Items[0].Reason == "" { // a redrive has its own reason
		acks.Items[0].Reason = flow.EmittedReason(record.Outputs)
		record.Input = acks.AppendTo(nil)
	}
	return record.InputAt(frame), nil
}

// feedTickets gives f the SCHEDULE records of those traced messages that were published with a delay, so that the trace
// shows when they were scheduled. If retention has removed such a record, it reads the later copies instead.
func (s *TraceSource) feedTickets(ctx context.Context, f *trace.Finder) error {
	r := s.Log.FrameReader()
	defer r.Close()
	var copies []logindex.Range
	for _, ticket := range f.Tickets(nil) {
		frame, err := r.Read(ticket)
		if errors.Is(err, storage.ErrNoFrame) {
			changes, _ := s.recordsOfTicket(ticket)
			copies = slices.Concat(copies, changes)
		}
		if err != nil {
			continue // if it is damaged, the trace omits the delay
		}
		if err := f.Feed(frame); err != nil {
			return err
		}
	}
	return s.feedChanges(ctx, f, logindex.Merge(copies), 0)
}

// feedChanges gives f the records that copied, moved or cancelled delayed batches: the SCHEDULE and CANCEL records in
// ranges that come after index.
func (s *TraceSource) feedChanges(ctx context.Context, f *trace.Finder, ranges []logindex.Range, index uint64) error {
	_, err := logread.ScanRanges(ctx, s.Log, ranges, after(index), func(frame protocol.Frame) (bool, error) {
		if op := frame.Opcode(); op == protocol.ControlSchedule || op == protocol.ControlCancel {
			return false, f.Feed(frame)
		}
		return false, nil
	})
	return err
}

// followTicket traces a delayed batch after its first record. It gives f the records that moved or cancelled it, and
// then searches for the frame that published it, starting at its last due time. It returns that frame's first message,
// to be traced through the queues, or nothing if the batch is waiting or was cancelled.
func (s *TraceSource) followTicket(ctx context.Context, f *trace.Finder, ticket uint64) (w watched, err error) {
	changes, firing := s.recordsOfTicket(ticket)
	if err := s.feedChanges(ctx, f, changes, ticket); err != nil {
		return w, err
	}
	var due uint64
	for _, e := range f.Events() {
		switch {
		case e.Kind == protocol.TraceScheduled, e.Kind == protocol.TraceMoved:
			due = e.Until
		case e.Kind == protocol.TraceCancelled && e.Reason == "": // a reason names the one message that was cancelled
			return w, nil
		}
	}
	// Neighboring tickets may be due at any time, so the search starts where this one was due.
	start := max(ticket, s.indexBeforeMessagesAt(due))
	for _, within := range []logindex.Range{after(start), {First: ticket, Last: start}} {
		found, err := logread.ScanRanges(ctx, s.Log, firing, within, func(frame protocol.Frame) (bool, error) {
			if frame.Opcode() != protocol.ControlNone || frame.Prelude().Ticket != ticket {
				return false, nil
			}
			w.add(f, frame.Header().Offset(), frame.Index())
			return true, f.Feed(frame)
		})
		if found || err != nil {
			return w, err
		}
	}
	return w, nil
}

// indexBeforeMessagesAt returns the index before the first message that was stored at or after a time; 0 if unknown.
func (s *TraceSource) indexBeforeMessagesAt(at uint64) uint64 {
	offset, err := s.Log.SeekTime(int64(min(at, math.MaxInt64)))
	if err != nil {
		return 0
	}
	r := s.Log.FrameReader()
	defer r.Close()
	frame, err := r.Offset(offset)
	if err != nil {
		return 0
	}
	return frame.Index() - 1
}
