package retention

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/jobs"
	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

// maxListed bounds the jobs and the delayed steps that a rewrite by key or a pruning lists. If there are more, the
// rewrite keeps every record that links a job to the next one.
const maxListed = 1 << 20

// keptJobs is the jobs that a rewrite keeps with their history, and the flows that are still needed.
type keptJobs struct {
	pin uint64 // a thinning keeps everything from this index on
	end uint64 // and from this offset on

	jobs    offsetSet
	tickets offsetSet // of delayed steps
	most    uint64    // jobs
}

// few reports whether the kept jobs are still few enough for a rewrite to go ahead.
func (k *keptJobs) few() bool {
	return k.jobs.count <= k.most && k.tickets.count <= max(k.most, maxListed)
}

// keep adds those of the jobs [base, end) that a thinning would remove. It stops once they are too many.
func (k *keptJobs) keep(base, end uint64) {
	for offset := base; offset < min(end, k.end) && k.few(); offset++ {
		k.jobs.add(offset)
	}
}

// addWholeFlows extends the jobs that a thinning keeps by whole flows. It adds the old jobs before end that lead to a step
// which is unfinished or has ended within statusTime, and then all other steps of the flows of kept jobs. It reports
// whether the thinning can go ahead: not if they are too many, or if a partition on a flow's way does not answer.
func (k *keptJobs) addWholeFlows(ctx context.Context, r *Service, end storage.End, statusTime time.Duration) (proceed bool, err error) {
	st := r.host.Lock()
	mayHaveFlows := st.MayHaveFlows()
	st.Unlock()
	if !mayHaveFlows {
		return true, nil
	}
	err = k.addFlows(ctx, r.surveys(), end, flowCutoff(r.partLog.Node.Now(), statusTime))
	if err != nil && jobs.IsOutage(err) { // the next thinning tries again
		return false, ctx.Err()
	}
	if err != nil || !k.few() {
		return false, err
	}
	log := r.partLog.Storage
	flows, err := k.flows(r.partLog)
	if err == nil {
		offsets := logread.Range{From: log.Start(), To: end.Offset}
		err = k.addSteps(ctx, log, offsets, logindex.Range{First: 1, Last: end.Index}, flows)
	}
	return err == nil && k.few(), err
}

// addFlows keeps the jobs up to end whose flows are open, or have ended since cutoff. It stops once they are too many.
func (k *keptJobs) addFlows(ctx context.Context, surveys []flowSurvey, end storage.End, cutoff int64) error {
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
			for _, key := range needed {
				list.add(key)
			}
		}
	}
	return nil
}

// flowSet is the flows of some jobs. Most jobs are the first of their flow, so those take no entry of their own.
type flowSet struct {
	here   txn.Target
	jobs   *offsetSet
	others map[flow.ID]bool
}

func (s flowSet) has(id flow.ID) bool {
	beganHere := id.TopicID == s.here.ID && id.Partition == s.here.Partition
	return beganHere && s.jobs.has(id.Offset) || s.others[id]
}

func (s flowSet) add(id flow.ID) {
	if !s.has(id) {
		s.others[id] = true
	}
}

// flows returns the flows to which the kept jobs and delayed steps belong, read from their messages.
// addSteps then keeps the other steps of those flows.
func (k *keptJobs) flows(log *partlog.Log) (flowSet, error) {
	flows := flowSet{here: log.AsTarget(), jobs: &k.jobs, others: make(map[flow.ID]bool)}
	c := logread.Cursor{Reader: log.Storage.FrameReader()}
	defer c.Reader.Close()
	for offset := range k.jobs.ascending() {
		record := c.At(offset)
		if logread.IsDiskFailure(c.Err) {
			return flows, c.Err
		}
		record.Offset = offset // also if it is damaged
		flows.add(c.Origin(flows.here, &record).ID())
	}
	for ticket := range k.tickets.ascending() {
		f, err := c.Reader.Read(ticket)
		if err != nil {
			return flows, err
		}
		step, _ := logread.ScheduledStep(f)
		if origin, has := flow.OriginOf(step.Headers); has {
			flows.add(origin.ID())
		}
	}
	return flows, nil
}

// addListedParts keeps the parts that the kept callbacks list in their headers. addSteps would miss a part whose
// message compaction has removed. It stops once too many are kept.
func (k *keptJobs) addListedParts(log *storage.Log) error {
	c := logread.Cursor{Reader: log.FrameReader()}
	defer c.Reader.Close()
	for _, callback := range slices.Collect(k.jobs.ascending()) {
		layout, _ := flow.LayoutOf(c.At(callback).Headers) // a message that is gone lists no part
		if logread.IsDiskFailure(c.Err) {
			return c.Err
		}
		for _, parts := range layout.Parts {
			for offset := parts.Base; offset < parts.End && k.few(); offset++ {
				k.jobs.add(offset)
			}
		}
	}
	return nil
}

// addSteps keeps every job within offsets, and every delayed step within indexes, that belongs to one of flows. They
// are needed even if they lead nowhere: a callback reads the results of its parts, and the search for a successor reads
// the messages that were stored with it. It stops once too many are kept.
func (k *keptJobs) addSteps(ctx context.Context, log *storage.Log, offsets logread.Range, indexes logindex.Range,
	flows flowSet) error {
	belongs := func(step *protocol.Record) bool {
		origin, has := flow.OriginOf(step.Headers)
		return has && flows.has(origin.ID())
	}
	err := logread.ScanRecordsWhile(log, offsets, func(r *protocol.Record) bool {
		if belongs(r) {
			k.jobs.add(r.Offset)
		}
		return k.few() && ctx.Err() == nil
	})
	if err := cmp.Or(err, ctx.Err()); err != nil {
		return err
	}
	_, err = logread.ScanRanges(ctx, log, []logindex.Range{indexes}, indexes, func(f protocol.Frame) (bool, error) {
		if step, isStep := logread.ScheduledStep(f); isStep && belongs(&step) {
			k.tickets.add(f.Index())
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
