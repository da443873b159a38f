package retention

import (
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// A page of a survey has at most this many jobs. For delayed steps, it covers at most surveyFrames frames.
	surveyPage, surveyFrames = 4096, 1 << 16
	// hopsTogether bounds the jobs of one request to a leader, and hopsTimeout the wait for its answer.
	hopsTogether = 512
	hopsTimeout  = 5 * time.Second
)

// surveyKey names a survey. A queue has one for its jobs and one for its delayed steps, which have no offsets. The
// first SCHEDULE record of such a step is its link to the job that returned it.
type surveyKey struct {
	generation uint32
	tickets    bool
}

// flowSurvey finds the old jobs of a queue that retention must keep for their flows. A client that holds a handle to
// the first job of a flow reaches its current step by following each job to the next. So a job is needed while it leads
// to one that is unfinished or has ended recently. The survey takes a page of old jobs at a time, and follows each in a
// walk.
//
// Ownership: one goroutine at a time. It reads without the state's lock.
type flowSurvey struct {
	surveyKey
	service *Service
	log     *storage.Log
	walks   logindex.FlowWalks
	next    uint64 // the key at which the next page begins
}

// surveys returns a new flowSurvey for the jobs, and one for the delayed steps, of each queue with the setting retain.
// Only those queues keep old jobs for their flows. Flows are made of transactions, so a partition that has had none
// needs no survey.
func (r *Service) surveys() (list []flowSurvey) {
	st := r.host.Lock()
	defer st.Unlock()
	if !st.MayHaveFlows() {
		return nil
	}
	for q := range st.Queues() {
		if !q.Retains() {
			continue
		}
		queue := jobwire.Queue{Partition: r.partLog.Number, Name: q.Spec.Name, TopicID: r.partLog.Topic.ID()}
		for _, tickets := range [...]bool{false, true} {
			walks := logindex.FlowWalks{Topic: r.partLog.Topic.Name(), Queue: queue, Tickets: tickets}
			list = append(list, flowSurvey{surveyKey: surveyKey{q.Generation, tickets}, service: r, log: r.partLog.Storage, walks: walks})
		}
	}
	return list
}

// flowCutoff returns the time before which a flow must have ended for retention to remove its jobs. It is at least 1,
// because a lost job is reported as having ended at 0, and must never count as recent.
func flowCutoff(now int64, retention time.Duration) int64 { return max(now-int64(retention), 1) }

// stopAt converts an end of the log into the key at which this survey stops: an index for a survey of delayed steps,
// whose tickets are indexes, and an offset for a survey of jobs.
func (s *flowSurvey) stopAt(end storage.End) uint64 {
	if s.tickets {
		return end.Index + 1
	}
	return end.Offset
}

// step does the next piece of the survey. While some jobs of the current page are being followed, it asks their
// partitions for the next job of each, and ends a walk at a job that is open or has no successor. cutoff says which
// ends still count as recent. Otherwise it begins the next page of jobs before stop.
func (s *flowSurvey) step(ctx context.Context, stop uint64, cutoff int64) error {
	if !s.walks.Moving() {
		return s.beginPage(ctx, stop)
	}
	ctx, cancel := context.WithTimeout(ctx, hopsTimeout)
	defer cancel()
	hops, err := s.service.host.FlowHops(ctx, s.walks.Next(hopsTogether))
	if err == nil {
		s.walks.Apply(hops, cutoff)
	}
	return err
}

// beginPage reads the next page of jobs or delayed steps before stop, and starts a walk at each.
func (s *flowSurvey) beginPage(ctx context.Context, stop uint64) error {
	read := s.movedJobs
	if s.tickets {
		read = s.delayedSteps
	}
	keys, next, err := read(ctx, stop)
	if _, damaged := errors.AsType[*storage.CorruptError](err); err != nil && !damaged { // a status cannot read past damage either
		return err
	}
	s.walks.Begin(s.next, keys)
	s.next = next
	return nil
}

// movedJobs returns the next page of offsets, before stop, of ended jobs whose work may have continued in another job;
// see mayLeadOn. It finds them in the queue's SETTLE records. next is the offset at which the following page begins.
func (s *flowSurvey) movedJobs(ctx context.Context, stop uint64) (offsets []uint64, next uint64, err error) {
	from := max(s.next, s.log.Start())
	st := s.service.host.Lock()
	ranges, next := findRecords(st, s.generation, from)
	st.Unlock()
	next = min(next, stop)
	// Only the jobs that are found fill a page. A group can be the whole log, which each page reads again.
	cutToPage := func() {
		slices.Sort(offsets)
		offsets = slices.Compact(offsets)
		if len(offsets) > surveyPage {
			offsets, next = offsets[:surveyPage], offsets[surveyPage]
		}
	}
	var record protocol.SettleRecord
	_, err = logread.ScanRanges(ctx, s.log, ranges, logindex.Range{First: 1, Last: math.MaxUint64}, func(f protocol.Frame) (bool, error) {
		if !logread.Settlement(f, &record) || record.Generation != s.generation {
			return false, nil
		}
		for i := range record.Items {
			it := &record.Items[i]
			for offset := max(it.Base, from); offset < min(it.End(), next) && mayLeadOn(it); offset++ {
				offsets = append(offsets, offset)
				if len(offsets) == 2*surveyPage {
					cutToPage()
				}
			}
		}
		return false, nil
	})
	cutToPage()
	return offsets, next, err
}

// mayLeadOn reports whether the jobs that an item settles may lead to other jobs: they have continued with steps, were
// replaced, or can be redriven.
func mayLeadOn(it *protocol.Settled) bool {
	switch it.Verb {
	case protocol.SettledAcked:
		return flow.IsContinuation(it.Reason)
	case protocol.SettledExpired:
		return strings.HasPrefix(it.Reason, jobwire.ReasonSuperseded)
	}
	return it.Verb == protocol.SettledDead
}

// delayedSteps returns the next page of tickets, before the index stop, of delayed steps that belong to the survey's
// queue. next is the index at which the following page begins. A page also ends after surveyFrames, so that a log
// without such steps is read in pieces.
func (s *flowSurvey) delayedSteps(ctx context.Context, stop uint64) (tickets []uint64, next uint64, err error) {
	within, frames := logindex.Range{First: max(s.next, 1), Last: stop - 1}, 0
	next = stop
	_, err = logread.ScanRanges(ctx, s.log, []logindex.Range{within}, within, func(f protocol.Frame) (bool, error) {
		frames++
		if f.Index() >= stop || len(tickets) == surveyPage || frames > surveyFrames {
			next = min(f.Index(), stop)
			return true, nil
		}
		if _, isStep := logread.ScheduledStep(f); isStep && s.isForQueue(f) {
			tickets = append(tickets, f.Index())
		}
		return false, nil
	})
	return tickets, next, err
}

// isForQueue reports whether the survey's queue will get the messages of a SCHEDULE record.
func (s *flowSurvey) isForQueue(record protocol.Frame) bool {
	delayed, err := protocol.Scheduled(record)
	if err != nil {
		return false
	}
	prelude := delayed.Prelude()
	generation, addressed := flow.Addressee(&prelude)
	return !addressed || generation == s.generation
}
