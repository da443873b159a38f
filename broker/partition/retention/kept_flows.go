package retention

import (
	"cmp"
	"context"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/jobs"
	"github.com/millrace-mq/millrace/broker/partition/logindex"
	"github.com/millrace-mq/millrace/broker/partition/logread"
	"github.com/millrace-mq/millrace/broker/partition/partlog"
	"github.com/millrace-mq/millrace/broker/partition/tracker/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/storage"
)

// keptJobs is the jobs that a rewrite keeps with their history, and the flows that are still needed.
type keptJobs struct {
	pin uint64 // it keeps everything from this index on

	jobs    keptOffsets
	tickets keptOffsets // of delayed steps
	most    uint64      // jobs
}

// few reports whether the kept jobs are still few enough for a rewrite to go ahead.
func (k *keptJobs) few() bool { return uint64(len(k.jobs)) <= k.most && len(k.tickets) <= maxThinKept }

func (k *keptJobs) sort() {
	slices.Sort(k.jobs)
	slices.Sort(k.tickets)
	k.jobs, k.tickets = slices.Compact(k.jobs), slices.Compact(k.tickets)
}

// add extends the jobs that a thinning keeps by whole flows. It adds the old jobs before end that lead to an unfinished
// or recently ended step, and then all other steps of the flows of kept jobs. It reports whether the thinning can go
// ahead: not if they are too many, or if a partition on a flow's way does not answer.
func (k *keptJobs) add(ctx context.Context, r *Service, end storage.End) (proceed bool, err error) {
	log, surveys := r.partLog.Storage, r.surveys()
	if len(surveys) == 0 {
		return true, nil
	}
	cutoff := flowCutoff(r.partLog.Node.Now(), r.partLog.Topic.Settings().Retention)
	err = k.addFlows(ctx, surveys, end, cutoff)
	if err != nil && jobs.IsOutage(err) { // the next thinning tries again
		return false, ctx.Err()
	}
	if err != nil || !k.few() {
		return false, err
	}
	flows, err := k.flows(r.partLog)
	if err == nil {
		offsets := logread.Range{From: log.Start(), To: end.Offset}
		err = k.addSteps(ctx, log, offsets, logindex.Range{First: 1, Last: end.Index}, flows)
	}
	return k.few(), err
}

// addFlows keeps the jobs up to end whose flows are open, or have ended since cutoff. It stops once they are too many.
func (k *keptJobs) addFlows(ctx context.Context, surveys []flowSurvey, end storage.End, cutoff int64) error {
	defer k.sort()
	for i := range surveys {
		if err := k.addNeeded(ctx, &surveys[i], end, cutoff); err != nil {
			return err
		}
	}
	return nil
}

// addNeeded runs a survey up to end, and keeps the jobs or tickets that lead to an unfinished or recently ended job.
func (k *keptJobs) addNeeded(ctx context.Context, s *flowSurvey, end storage.End, cutoff int64) error {
	list, stop := &k.jobs, s.stopAt(end)
	if s.tickets {
		list = &k.tickets
	}
	for k.few() && (s.next < stop || s.walks.Moving()) {
		if err := s.step(ctx, stop, cutoff); err != nil {
			return err
		}
		if !s.walks.Moving() {
			needed, _ := s.walks.Needed(cutoff)
			*list = append(*list, needed...)
		}
	}
	return nil
}

// flows returns the IDs of the flows to which the kept jobs and delayed steps belong, read from their messages.
// addSteps then keeps the other steps of those flows.
func (k *keptJobs) flows(log *partlog.Log) (map[flow.ID]bool, error) {
	flows := make(map[flow.ID]bool)
	c := logread.Cursor{Reader: log.Storage.FrameReader()}
	defer c.Reader.Close()
	for _, offset := range k.jobs {
		record := c.At(offset)
		if logread.IsDiskFailure(c.Err) {
			return nil, c.Err
		}
		record.Offset = offset // also if it is damaged
		flows[c.Origin(log.AsTarget(), &record).ID()] = true
	}
	for _, ticket := range k.tickets {
		f, err := c.Reader.Read(ticket)
		if err != nil {
			return nil, err
		}
		step, _ := logread.ScheduledStep(f)
		if origin, has := flow.OriginOf(step.Headers); has {
			flows[origin.ID()] = true
		}
	}
	return flows, nil
}

// addListedParts keeps the parts that the kept callbacks list in their headers. addSteps would miss a part whose
// message compaction has removed. It stops once too many are kept.
func (k *keptJobs) addListedParts(log *storage.Log) error {
	defer k.sort()
	c := logread.Cursor{Reader: log.FrameReader()}
	defer c.Reader.Close()
	for _, callback := range slices.Clone(k.jobs) {
		layout, _ := flow.LayoutOf(c.At(callback).Headers) // a message that is gone lists no part
		if logread.IsDiskFailure(c.Err) {
			return c.Err
		}
		for _, parts := range layout.Parts {
			for offset := parts.Base; offset < parts.End && k.few(); offset++ {
				k.jobs = append(k.jobs, offset)
			}
		}
	}
	return nil
}

// addSteps keeps every job within offsets, and every delayed step within indexes, that belongs to one of flows. They
// are needed even if they lead nowhere: a callback reads the results of its parts, and the search for a successor reads
// the messages that were stored with it. It stops once too many are kept.
func (k *keptJobs) addSteps(ctx context.Context, log *storage.Log, offsets logread.Range, indexes logindex.Range,
	flows map[flow.ID]bool) error {
	defer k.sort()
	belongs := func(step *protocol.Record) bool {
		origin, has := flow.OriginOf(step.Headers)
		return has && flows[origin.ID()]
	}
	// known is a copy of the sorted lists. It is used for lookups while new entries are appended to k.
	known := *k
	err := logread.ScanRecordsWhile(log, offsets, func(r *protocol.Record) bool {
		if belongs(r) && !known.jobs.overlaps(r.Offset, r.Offset+1) {
			k.jobs = append(k.jobs, r.Offset)
		}
		return k.few() && ctx.Err() == nil
	})
	if err := cmp.Or(err, ctx.Err()); err != nil {
		return err
	}
	_, err = logread.ScanRanges(ctx, log, []logindex.Range{indexes}, indexes, func(f protocol.Frame) (bool, error) {
		if step, isStep := logread.ScheduledStep(f); isStep && belongs(&step) && !known.tickets.overlaps(f.Index(), f.Index()+1) {
			k.tickets = append(k.tickets, f.Index())
		}
		return !k.few(), nil
	})
	return err
}

// hasHistoryIn reports whether the record f concerns a job or a delayed step that the rewrite keeps. Such a record must
// be kept too, because the job's status and trace are read from it.
func (k *keptJobs) hasHistoryIn(f protocol.Frame) bool {
	switch f.Opcode() {
	case protocol.ControlSchedule:
		return k.tickets.overlaps(f.Index(), f.Index()+1)
	case protocol.ControlCancel:
		var r protocol.CancelRecord
		return r.Decode(f.Body()) == nil && k.tickets.overlaps(r.Index, r.Index+1)
	case protocol.ControlTxnRelay:
		if a, _ := txnstate.AnnouncementIn(f); k.tickets.overlaps(f.Index(), a.Last+1) {
			return true
		}
	}
	return k.jobs.hasHistoryIn(f)
}
