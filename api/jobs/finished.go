package jobs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/match"
)

// StateFiltered selects the messages that a queue's filter kept out, which are otherwise not listed.
const StateFiltered = "filtered"

const (
	// finishedWindow is the number of offsets that are examined at a time.
	finishedWindow = 512
	// longBacklog is the number of ready jobs in a partition from which a search skips them instead of examining each.
	longBacklog = 10_000
	// keptBytes bounds the messages that one read keeps.
	keptBytes = 1 << 20
	// selectedGap is the largest gap between two selected jobs that one read covers. It is small because the messages
	// between them can have any size, and no budget counts them.
	selectedGap = 4
)

// Budget bounds the work for one page of a search.
type Budget struct {
	Messages int
	Bytes    int
	Deadline time.Time
}

// Spend counts a message that was examined. r is nil if it was not read.
func (b *Budget) Spend(r *client.Record) {
	b.Messages--
	if r != nil {
		b.Bytes -= len(r.Key) + len(r.Value) + len(r.Headers)
	}
}

// Spent reports whether the page must end.
func (b *Budget) Spent() bool { return b.Messages <= 0 || b.Bytes <= 0 || time.Now().After(b.Deadline) }

// FinishedSearch finds the finished jobs of a queue in one partition, from the highest offset down.
//
// A queue keeps no list of those jobs. So the search takes the offsets that PEEK does not list as unsettled, and looks up
// how each has ended.
type FinishedSearch struct {
	Client       *client.Client
	Topic, Queue string
	Partition    uint32
	State        string         // such as acked, or StateFiltered; "" = every state but that
	Match        *match.Pattern // nil = any headers
	Budget       *Budget

	// The offsets in [Start, End) remain to be examined. Each lowers End.
	Start, End uint64
}

// SkipBacklog lowers End to the last finished job, if a long backlog follows it. The queue's counts say how many jobs
// above its floor have finished, so the unsettled ones are listed from there until the gaps between them add up to that
// number. Jobs that finish meanwhile make gaps too, so as many of the newest jobs can be left out.
func (s *FinishedSearch) SkipBacklog(ctx context.Context, p *protocol.SubscriptionPartition) error {
	if p.Counts.Ready < longBacklog {
		return nil
	}
	unsettled := p.Counts.Ready + p.Counts.Leased + p.Counts.Retrying
	finished := max(p.End-p.Floor, unsettled) - unsettled
	var listed uint64
	for item, err := range s.Client.Peek(ctx, s.Topic, s.Partition, s.Queue, protocol.StateAny, p.Floor) {
		if err != nil || listed == longBacklog {
			return err
		}
		if gaps := item.Offset - p.Floor - listed; gaps >= finished {
			s.End = min(s.End, item.Offset)
			return nil
		}
		listed++
	}
	return nil
}

// TakeFinished receives a finished job. The record is valid during the call, and nil if it cannot be read.
type TakeFinished func(jobtrack.Status, *client.Record) (more bool, err error)

// Each calls take for up to most of the selected jobs, until it returns false or an error, or the budget is spent. It
// always examines some offsets, so that every page makes progress.
func (s *FinishedSearch) Each(ctx context.Context, most int, take TakeFinished) error {
	counted := func(status jobtrack.Status, r *client.Record) (bool, error) {
		most--
		more, err := take(status, r)
		return more && most > 0, err
	}
	for s.End > s.Start {
		from := s.End - min(s.End-s.Start, finishedWindow)
		settled, err := s.settledFrom(ctx, from)
		if err != nil {
			return err
		}
		statuses, examined, err := s.selectAmong(ctx, settled, most)
		if err != nil {
			return err
		}
		if more, err := s.takeAll(ctx, statuses, counted); !more || err != nil {
			return err
		}
		s.End = from
		if examined < len(settled) {
			s.End = settled[examined-1]
		}
		if s.Budget.Spent() {
			break
		}
	}
	return nil
}

// settledFrom returns the offsets in [from, End) that are not ready, leased or retrying, the highest first.
func (s *FinishedSearch) settledFrom(ctx context.Context, from uint64) (settled []uint64, err error) {
	unsettled := map[uint64]bool{}
	for item, err := range s.Client.Peek(ctx, s.Topic, s.Partition, s.Queue, protocol.StateAny, from) {
		if err != nil {
			return nil, err
		}
		if item.Offset >= s.End {
			break
		}
		unsettled[item.Offset] = true
		s.Budget.Spend(nil)
	}
	for offset := s.End; offset > from; offset-- {
		if !unsettled[offset-1] {
			settled = append(settled, offset-1)
		}
	}
	return settled, nil
}

// selectAmong examines some descending offsets until it has selected most jobs or the budget is spent. It returns the
// statuses of those jobs, and how many offsets it has examined.
func (s *FinishedSearch) selectAmong(ctx context.Context, offsets []uint64, most int) ([]jobtrack.Status, int, error) {
	var selected []jobtrack.Status
	examined := 0
	for examined < len(offsets) && len(selected) < most {
		// It looks up only as many as are missing, unless many were not selected.
		n := max(most-len(selected), examined-len(selected))
		n = min(n, jobwire.MaxLookups, len(offsets)-examined)
		matching, err := s.withHeaders(ctx, offsets[examined:][:n])
		if err != nil {
			return nil, 0, err
		}
		statuses, err := s.lookUp(ctx, matching)
		if err != nil {
			return nil, 0, err
		}
		selected, examined = append(selected, statuses...), examined+n
		if s.Budget.Spent() {
			break
		}
	}
	return selected, examined, nil
}

// takeAll passes jobs with descending offsets to take, and lowers End past each. If their messages are too
// large to be kept together, it reads them in smaller groups.
func (s *FinishedSearch) takeAll(ctx context.Context, jobs []jobtrack.Status, take TakeFinished) (bool, error) {
	if len(jobs) == 1 {
		return s.takeAlone(ctx, jobs[0], take)
	}
	records, fitted, err := s.copyMessages(ctx, jobs)
	if errors.Is(err, errTooMuchToKeep) {
		for group := range slices.Chunk(jobs, max(1, fitted)) {
			if more, err := s.takeAll(ctx, group, take); !more || err != nil {
				return false, err
			}
		}
		return true, nil
	}
	if err != nil {
		return false, err
	}
	for i, status := range jobs {
		if more, err := s.pass(status, records[i], take); !more || err != nil {
			return false, err
		}
	}
	return true, nil
}

// takeAlone passes a job to take without copying its message, so that take can refuse one that memory has no room for.
func (s *FinishedSearch) takeAlone(ctx context.Context, job jobtrack.Status, take TakeFinished) (more bool, err error) {
	err = ReadAt(ctx, s.Client, s.Topic, s.Partition, []uint64{job.Offset}, func(_ int, r *client.Record) (err error) {
		more, err = s.pass(job, r, take)
		return err
	})
	return more, err
}

// pass lowers End past a job, and gives it to take.
func (s *FinishedSearch) pass(job jobtrack.Status, r *client.Record, take TakeFinished) (more bool, err error) {
	s.End = job.Offset
	// If compaction has removed both the message and its outcome, there is nothing to show.
	if r == nil && job.State == protocol.StateSettled {
		return true, nil
	}
	return take(job, r)
}

var errTooMuchToKeep = errors.New("the messages are too large to be kept together")

// copyMessages reads the messages of jobs with descending offsets. The log is read upward, so they have to be kept. If
// they exceed keptBytes, it fails with errTooMuchToKeep, and says how many have fitted.
func (s *FinishedSearch) copyMessages(ctx context.Context, jobs []jobtrack.Status) ([]*client.Record, int, error) {
	var ascending []uint64
	for _, status := range slices.Backward(jobs) {
		ascending = append(ascending, status.Offset)
	}
	records := make([]*client.Record, len(jobs))
	size, fitted := 0, 0
	err := readRanges(ctx, s.Client, s.Topic, s.Partition, ascending, selectedGap, func(i int, r *client.Record) error {
		if r == nil {
			return nil
		}
		size += len(r.Key) + len(r.Value) + len(r.Headers)
		if size > keptBytes {
			fitted = i
			return errTooMuchToKeep
		}
		records[len(jobs)-1-i] = r.Clone()
		return nil
	})
	return records, fitted, err
}

// withHeaders returns those of some descending offsets whose messages Match selects, and counts all against the budget.
func (s *FinishedSearch) withHeaders(ctx context.Context, offsets []uint64) (matching []uint64, err error) {
	if s.Match == nil {
		s.Budget.Messages -= len(offsets)
		return offsets, nil
	}
	ascending := slices.Sorted(slices.Values(offsets))
	err = ReadAt(ctx, s.Client, s.Topic, s.Partition, ascending, func(i int, r *client.Record) error {
		s.Budget.Spend(r)
		if r != nil && s.Match.Selects(r.Headers) {
			matching = append(matching, ascending[i])
		}
		return nil
	})
	slices.Reverse(matching)
	return matching, err
}

// lookUp returns the statuses of those jobs at some descending offsets that have ended in the selected state.
func (s *FinishedSearch) lookUp(ctx context.Context, offsets []uint64) (statuses []jobtrack.Status, err error) {
	if len(offsets) == 0 {
		return nil, nil
	}
	request := jobwire.Lookups{Queue: jobwire.Queue{Partition: s.Partition, Name: s.Queue}, Search: jobwire.WithDetails}
	// The broker reads the log most cheaply upward.
	for _, offset := range slices.Backward(offsets) {
		request.Jobs = append(request.Jobs, jobwire.Selector{Offset: offset})
	}
	var reply jobwire.Findings
	if err := raw.Of(s.Client).Ask(ctx, protocol.OpJobLookup, s.Topic, &request, &reply); err != nil {
		return nil, err
	}
	for _, found := range slices.Backward(reply.Jobs) {
		switch {
		case found.Code == protocol.UnknownJob: // it was aborted, removed, or meant for another queue
		case found.Code != protocol.OK:
			return nil, fmt.Errorf("a job of %s/%d: %w", s.Topic, s.Partition, &protocol.Error{Code: found.Code, Detail: found.Error})
		case s.selects(&found.Status):
			statuses = append(statuses, jobtrack.Status{Topic: s.Topic, Queue: s.Queue, Partition: s.Partition, Finding: found})
		}
	}
	return statuses, nil
}

func (s *FinishedSearch) selects(job *jobwire.Status) bool {
	if job.Filtered() {
		return s.State == StateFiltered
	}
	return jobwire.Ended(job.State) && (s.State == "" || s.State == job.State.String())
}
