package partition

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// maxRecallBytes bounds the log that one request reads for errors that a checkpoint has dropped.
const maxRecallBytes = 64 << 20

// InspectMessages executes MESSAGE_INSPECT.
func InspectMessages(ctx context.Context, p *Partition, m *jobwire.Selection) (report jobwire.Report, err error) {
	log, err := p.served.Ready()
	if err == nil {
		err = p.awaitBackfill(ctx, m.Name)
	}
	if err == nil {
		err = p.recallErrors(ctx, log, m)
	}
	if err != nil {
		return report, err
	}
	return report, p.withQueue(log, m.Name, func(q *queue.Queue) {
		for _, offset := range m.Offsets {
			last, _ := q.LastFailure(offset)
			if fate, _ := p.state.queues[q.Generation()].batches.FateOf(offset); fate.Cancelled != "" {
				last.Error = fate.Cancelled // see cancelledflow
			}
			report.Items = append(report.Items, jobwire.Item{State: q.State(offset), Error: last.Error})
		}
	})
}

// withQueue calls f, which must append nothing, with a subscription's state machine under state.mu.
func (p *Partition) withQueue(log *storage.Log, name string, f func(*queue.Queue)) error {
	st, err := p.openState(log)
	if err != nil {
		return err
	}
	defer p.unlockState()
	q := st.queueNamed(name)
	if q == nil {
		return NoSubscription(p.topic.Name(), name)
	}
	q.extend(log.Visible().Offset)
	f(q.machine)
	return nil
}

// recallErrors gives a queue that was restored from a checkpoint the last errors of the selected messages again. The
// checkpoint has the time of each failed delivery, and its SETTLE record follows within the lease.
func (p *Partition) recallErrors(ctx context.Context, log *storage.Log, m *jobwire.Selection) error {
	r := recall{missing: map[uint64]queue.Failure{}, found: map[uint64]string{}}
	err := p.withQueue(log, m.Name, func(q *queue.Queue) {
		r.generation = q.Generation()
		for _, offset := range m.Offsets {
			if f, ok := q.LastFailure(offset); ok && !f.Known {
				r.missing[offset] = f
			}
		}
	})
	if err != nil || len(r.missing) == 0 {
		return err
	}
	for _, offset := range slices.Sorted(maps.Keys(r.missing)) {
		if _, found := r.found[offset]; !found && r.bytes < maxRecallBytes {
			if err := r.search(ctx, log, offset); err != nil {
				return err
			}
		}
	}
	return p.withQueue(log, m.Name, func(q *queue.Queue) {
		for offset, text := range r.found {
			if q.Generation() == r.generation {
				q.RecallError(offset, text)
			}
		}
	})
}

// recall is the search of one request.
type recall struct {
	generation uint32
	missing    map[uint64]queue.Failure
	found      map[uint64]string // empty if the search gave up, so that it is not repeated
	bytes      int
}

// search reads the log from a message's failed delivery to its outcome, and notes the other missing errors on the way.
func (r *recall) search(ctx context.Context, log *storage.Log, offset uint64) error {
	var record protocol.SettleRecord
	first := r.bytes == 0
	err := log.Replay(logread.IndexBefore(log, r.missing[offset].Delivered), func(f protocol.Frame) error {
		if f.Opcode() == protocol.ControlSettle && record.Decode(f.Body()) == nil && record.Generation == r.generation {
			r.note(record.Items)
		}
		r.bytes += len(f)
		if _, found := r.found[offset]; found || r.bytes >= maxRecallBytes || ctx.Err() != nil {
			return logread.ErrSearchEnded
		}
		return nil
	})
	if _, found := r.found[offset]; !found && (first || !errors.Is(err, logread.ErrSearchEnded)) { // too far, removed or damaged
		r.found[offset] = ""
	}
	return ctx.Err()
}

func (r *recall) note(items []protocol.Settled) {
	for i := range items {
		s := &items[i]
		if s.Verb != protocol.SettledRetry && s.Verb != protocol.SettledLost {
			continue
		}
		for offset := s.Base; offset < s.End(); offset++ {
			if f, ok := r.missing[offset]; ok && f.Attempt == s.Attempts {
				r.found[offset] = s.Reason
			}
		}
	}
}
