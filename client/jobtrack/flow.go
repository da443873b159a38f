package jobtrack

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// jobAt returns the job that the link l names, with the same lookup options as j. It marks the job as reached through a
// step of a flow.
func (j Job) jobAt(l jobwire.Link) Job {
	j.Queue, j.Selector = Queue{l.Topic, l.Queue}, jobwire.Selector{Offset: l.Offset, Ticket: l.Ticket}
	j.chained = true
	return j
}

// placeNext completes a.Status.Next if the job continues in another partition. The broker then knows only the
// transaction that stored the successor, so that partition is asked for its position. A failure becomes the answer's
// error only if the lookup follows steps; otherwise the status is good enough without the position.
func (t *Tracker) placeNext(ctx context.Context, a *Answer, follow jobwire.Search) {
	link := &a.Status.Next
	if a.Err != nil || link.Topic == "" || link.Placed() {
		return
	}
	var at jobwire.Position
	payload, err := t.ask(ctx, protocol.OpJobFind, link.Topic,
		&jobwire.Find{Queue: link.Queue, SourceTopic: link.SourceTopic, SourcePartition: link.SourcePartition, Serial: link.Serial})
	if err == nil {
		err = at.Decode(payload)
	}
	switch {
	case err == nil:
		link.Offset, link.Ticket = at.Offset, at.Ticket
	case follow.Has(jobwire.Steps):
		a.Err, a.elsewhereDown = fmt.Errorf("the chain continues in %s/%d: %w", link.Topic, link.Partition, err), t.mayPass(err)
	}
}

// LoadResult reads a large result into a status, which otherwise has only its size. If the broker no longer has it, the
// status says so in ResultError.
func (t *Tracker) LoadResult(ctx context.Context, s *Status) error {
	if s.ResultIndex == 0 {
		return nil
	}
	var result strings.Builder
	size := int(min(s.ResultBytes, flow.MaxResult))
	result.Grow(size)
	m := jobwire.ResultRead{Queue: jobwire.Queue{Partition: s.Partition, Name: s.Queue, TopicID: s.TopicID}, Offset: s.Offset, Index: s.ResultIndex, CallID: s.callID}
	for result.Len() < size {
		m.From = uint32(result.Len())
		var page jobwire.ResultPage
		payload, err := t.ask(ctx, protocol.OpJobResult, s.Topic, &m)
		if errors.Is(err, protocol.UnknownJob) {
			s.ResultError = string(jobwire.Prefix([]byte(protocol.AsError(err).Text()), jobwire.MaxError))
			return nil
		}
		if err == nil {
			err = page.Decode(payload)
		}
		if err == nil && page.Data == "" {
			err = &protocol.Error{Code: protocol.BadFrame, Detail: "JOB_RESULT answered with no data"}
		}
		if err != nil {
			return err
		}
		result.WriteString(page.Data)
	}
	s.Result = result.String()
	return nil
}

// AwaitResult is like LoadResult, but retries through outages until ctx ends.
func (t *Tracker) AwaitResult(ctx context.Context, s *Status) error {
	for {
		err := t.LoadResult(ctx, s)
		if err == nil || !t.mayPass(err) || concurrent.Sleep(ctx, longestPause) != nil {
			return err
		}
	}
}

// Locate returns the job with its partition and offset, which Parts needs, and looks it up if it was named by an ID or
// ticket. A job that has no offset, because it is still delayed or was cancelled, is refused, since it cannot have
// returned a batch.
func (t *Tracker) Locate(ctx context.Context, job Job) (Job, error) {
	if job.Offset != protocol.NoStop && job.Partition != protocol.AllPartitions {
		return job, job.check()
	}
	s, err := t.Status(ctx, job)
	if err == nil && s.Offset == protocol.NoStop {
		err = flow.Refusal("the job is %s, and has returned no batch", s.State)
	}
	return job.At(s), err
}

// Parts returns the statuses of up to limit parts of a batch, after the first skip, and the number of all its parts.
// Large results are left out. If the job is a callback, the batch is the one that it completes; otherwise, or with
// returned, it is the one that the job has returned.
func (t *Tracker) Parts(ctx context.Context, job Job, returned bool, skip, limit int) (parts []Status, total int, err error) {
	return t.parts(ctx, job.Topic, &jobwire.Parts{Queue: job.Queue.Queue, Offset: job.Offset, Returned: returned, Skip: uint32(skip), Limit: uint32(limit)})
}

// parts asks for one page of the parts of a batch. An empty page before the end is an error, because the caller would
// ask for it forever.
func (t *Tracker) parts(ctx context.Context, topic string, m *jobwire.Parts) (parts []Status, total int, err error) {
	var page jobwire.PartsPage
	payload, err := t.ask(ctx, protocol.OpJobParts, topic, m)
	if err == nil {
		err = page.Decode(payload)
	}
	if err == nil && len(page.Parts) == 0 && m.Skip < page.Total {
		err = &protocol.Error{Code: protocol.BadFrame, Detail: "JOB_PARTS answered with no parts"}
	}
	if err != nil {
		return nil, 0, err
	}
	for _, f := range page.Parts {
		parts = append(parts, Status{Topic: topic, Queue: m.Name, Partition: m.Partition, Finding: f})
	}
	return parts, int(page.Total), nil
}

// Step is a job of a flow.
type Step struct {
	Status Status
	States map[protocol.MessageState]int // of the parts of its batch
	Parts  []Status                      // the first of them

	Also      []Status // the first of the successors that its handle does not follow, once for each queue that gets them
	AlsoTotal int

	FlowCancelled bool // the job is dead, and its flow was cancelled
}

// Flow returns a job and those that follow it, with some of the parts of each batch. more says that it was cut short,
// at maxSteps or once it lists as many parts as a batch can have.
func (t *Tracker) Flow(ctx context.Context, job Job, maxSteps, maxParts int) (steps []Step, more bool, err error) {
	listed := 0
	for more = true; more && len(steps) < maxSteps && listed < flow.MaxSteps; {
		job.Follow = jobwire.WithLabels
		var step Step
		if step.Status, err = t.Status(ctx, job); err != nil {
			return nil, false, err
		}
		if step.Status.Batch {
			if err := t.summarize(ctx, &step, maxParts); err != nil {
				return nil, false, err
			}
		} else if step.Status.Continued {
			if err := t.listAlso(ctx, &step); err != nil {
				return nil, false, err
			}
		}
		if job, more, err = t.stepAfter(ctx, job.At(step.Status), &step); err != nil {
			return nil, false, err
		}
		steps, listed = append(steps, step), listed+len(step.Parts)
	}
	return steps, more, nil
}

// stepAfter returns the job that comes after a step in the listing of a flow: its successor, the newer job that
// replaced it, or its redriven copy if it is dead. found is false at the end of the flow. For a dead step it also sets
// step.FlowCancelled.
func (t *Tracker) stepAfter(ctx context.Context, job Job, step *Step) (next Job, found bool, err error) {
	s := step.Status
	switch {
	case s.Next.Topic != "":
		a := Answer{Status: s}
		t.placeNext(ctx, &a, jobwire.Steps) // again, for its error
		return job.jobAt(a.Status.Next), true, a.Err
	case s.SupersededBy != 0:
		job.Selector = jobwire.Selector{Offset: s.SupersededBy}
		return job, true, nil
	case s.State == protocol.StateDead:
		job.Follow = jobwire.Redrives
		copied, err := t.Status(ctx, job)
		step.FlowCancelled = copied.Offset == s.Offset && copied.State == protocol.StateCancelled
		return job.At(copied), err == nil && copied.Offset != s.Offset, err
	}
	return job, false, nil
}

// summarize reads all parts of the batch that a step has returned, and counts them by state. It keeps the first
// maxParts of them.
func (t *Tracker) summarize(ctx context.Context, step *Step, maxParts int) error {
	s := &step.Status
	step.States = map[protocol.MessageState]int{}
	m := jobwire.Parts{Queue: jobwire.Queue{Partition: s.Partition, Name: s.Queue, TopicID: s.TopicID}, Offset: s.Offset, Returned: true, Limit: jobwire.MaxParts}
	for total := int(s.Parts); int(m.Skip) < total; {
		page, stored, err := t.parts(ctx, s.Topic, &m)
		if err != nil {
			return err
		}
		for _, part := range page {
			step.States[part.State]++
		}
		step.Parts = append(step.Parts, page[:min(len(page), maxParts-len(step.Parts))]...)
		m.Skip, total = m.Skip+uint32(len(page)), stored
	}
	return nil
}
