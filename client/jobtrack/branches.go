package jobtrack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// A job can end with several successors. Its chain follows only the last of them, and the others are branches, which
// can have successors of their own. This file walks that tree, to cancel or to list it. A link names a job, or the
// successors of a job in one partition.

const (
	// MaxAlso is how many additional successors of one step Flow lists.
	MaxAlso = 100
	// branchesPerRound is how many branches a cancellation ends before it looks at what they have led to.
	branchesPerRound = 256
	// branchPause is the time between two questions about a job that is about to change.
	branchPause = 25 * time.Millisecond
)

// errNoQueue means that a successor is in a topic in which the user sees no queue.
var errNoQueue = errors.New("no queue is visible")

func linkTo(s *Status) jobwire.Link {
	return jobwire.Link{Topic: s.Topic, Queue: jobwire.Queue{Partition: s.Partition, Name: s.Queue, TopicID: s.TopicID}, Offset: s.Offset, Ticket: s.Ticket}
}

// isGone reports whether err means that a job can no longer start, because it or its queue was removed.
func isGone(err error) bool {
	return errors.Is(err, protocol.UnknownJob) || errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.UnknownSubscription)
}

// branchesOf asks for the state of the job to which l leads and for the links to its successors, and joins all pages of
// the JOB_BRANCHES reply. With skim, the broker first follows redrives and single successors within the partition, and
// describes the job that it reaches. Later pages then name that job.
func (t *Tracker) branchesOf(ctx context.Context, l *jobwire.Link, skim bool) (all jobwire.BranchesPage, err error) {
	m := l.Branches()
	for m.Skim = skim; ; m.Skim = false {
		var page jobwire.BranchesPage
		payload, err := t.ask(ctx, protocol.OpJobBranches, l.Topic, &m)
		if err == nil {
			err = page.Decode(payload)
		}
		if err == nil && page.Next != 0 && page.Next <= m.From {
			err = &protocol.Error{Code: protocol.BadFrame, Detail: "JOB_BRANCHES repeats a page"}
		}
		if err != nil {
			return all, err
		}
		page.Links = append(all.Links, page.Links...)
		if all = page; page.Next == 0 {
			return all, nil
		}
		m.Offset, m.Ticket, m.From = page.Offset, page.Ticket, page.Next
	}
}

// inEachQueue is for a link to successors in another topic, where every queue gets them. It returns a copy of the link
// for each queue of that topic.
func (t *Tracker) inEachQueue(ctx context.Context, l jobwire.Link) (links []jobwire.Link, err error) {
	// The queue that the link names comes first, and is not repeated below.
	if l.Name != "" {
		links = append(links, l)
	}
	for m, more := (protocol.SubscriptionList{}), true; more; {
		var page protocol.SubscriptionListReply
		payload, err := t.ask(ctx, protocol.OpSubscriptionListPartial, l.Topic, &m)
		if err == nil {
			err = page.Decode(payload)
		}
		if err != nil {
			return links, err
		}
		for i := range page.Items {
			other := l
			if other.Name = page.Items[i].Spec.Name; other.Name != l.Name {
				links = append(links, other)
			}
			m.After = other.Name
		}
		more = page.More && len(page.Items) > 0
	}
	if len(links) == 0 {
		return nil, errNoQueue
	}
	return links, nil
}

// CancelFunc asks the broker once to cancel a job, which may have moved on meanwhile. It must be safe for concurrent use.
type CancelFunc func(context.Context, Status) error

// CancelBranches cancels everything that can still start in the tree of a job, whose own chain has been cancelled. A job is
// cancelled before its successors are listed, so none escapes. After a failure it goes on with the other branches.
// It returns the topics with successors that it had to leave for lack of rights, which is no failure.
func (t *Tracker) CancelBranches(ctx context.Context, job Job, cancel CancelFunc) (unreached []string, failed error) {
	job.Follow = 0
	first, err := t.Status(ctx, job)
	if err != nil && !isGone(err) {
		return nil, err
	}
	if err != nil { // retention has just removed it
		return nil, nil
	}
	for open := []jobwire.Link{linkTo(&first)}; len(open) > 0 && ctx.Err() == nil; {
		rest := max(0, len(open)-branchesPerRound) // the newest first, so that few are open at a time
		round := open[rest:]
		outcomes := make([]branchOutcome, len(round))
		concurrent.Range(len(round), fanOut, func(i int) { outcomes[i] = t.cancelBranch(ctx, round[i], cancel) })
		open = open[:rest]
		for _, o := range outcomes {
			open, unreached = append(open, o.further...), append(unreached, o.unreached...)
			failed = cmp.Or(failed, o.failed)
		}
		slices.Sort(unreached)
		unreached = slices.Compact(unreached)
	}
	return unreached, partlyCancelled(cmp.Or(failed, ctx.Err()))
}

// partlyCancelled adds to an error of CancelBranches, which may be nil, that the flow itself is cancelled but a
// successor may still run. For a refusal the words go into its detail, because the HTTP API shows only that.
func partlyCancelled(err error) error {
	const outcome = "the flow is cancelled, but a successor may still run"
	if refusal, ok := errors.AsType[*protocol.Error](err); ok {
		return flow.Named(outcome, refusal)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", outcome, err)
	}
	return nil
}

// branchOutcome is the result of cancelling a job, or its successors in one partition.
type branchOutcome struct {
	further   []jobwire.Link // what it has led to
	unreached []string       // topics
	failed    error
}

// note records how a request about a topic has ended. A job that is gone needs nothing. A topic that the user may not
// use, or that has no queue, is listed as unreached. Any other error is a failure.
func (o *branchOutcome) note(topic string, err error) {
	switch {
	case isGone(err):
	case errors.Is(err, protocol.Denied), errors.Is(err, errNoQueue):
		o.unreached = append(o.unreached, topic)
	default:
		o.failed = cmp.Or(o.failed, err)
	}
}

// cancelBranch cancels the job to which a link leads, and returns the links to its successors for the next round.
// Successors in another topic are delivered by each of its queues, so they get a link for each queue.
func (t *Tracker) cancelBranch(ctx context.Context, l jobwire.Link, cancel CancelFunc) (o branchOutcome) {
	links, err := t.endJob(ctx, l, cancel)
	o.note(l.Topic, err)
	for _, link := range links {
		if link.Topic == l.Topic {
			o.further = append(o.further, link)
			continue
		}
		each, err := t.inEachQueue(ctx, link)
		o.further = append(o.further, each...)
		o.note(link.Topic, err)
	}
	return o
}

// endJob cancels the job to which a link leads, and returns the links to its successors, which the caller cancels next.
// The job may end or move on meanwhile, so it looks and cancels again until nothing can start there and the successors
// are stored, or until the timeout.
func (t *Tracker) endJob(ctx context.Context, l jobwire.Link, cancel CancelFunc) ([]jobwire.Link, error) {
	// A link without a position names no single job, so there is only its list of successors to return.
	if !l.Placed() {
		page, err := t.branchesOf(ctx, &l, false)
		return page.Links, err
	}
	// cancelledDead is the offset of a dead job that this loop has cancelled. If that job is still dead afterwards, it
	// has no dead letter that could be redriven.
	cancelledDead := uint64(protocol.NoStop)
	for began, try := t.now(), 0; t.now().Sub(began) < t.timeout; try++ {
		page, err := t.branchesOf(ctx, &l, true)
		staysDead := page.State == protocol.StateDead && page.Offset == cancelledDead
		// The job may still start if it has not ended, or if it is dead and could be redriven.
		mayStart := page.State == protocol.StateDead && !staysDead || !jobwire.Ended(page.State)
		if err != nil || !mayStart && !page.Relaying {
			return page.Links, err
		}
		l.Offset, l.Ticket = page.Offset, page.Ticket
		if try > 0 {
			if err := concurrent.Sleep(ctx, branchPause); err != nil {
				return nil, err
			}
		}
		// The job has ended, but its successors have not reached their partitions yet.
		if page.Relaying {
			continue
		}
		s := Status{Topic: l.Topic, Queue: l.Name, Partition: l.Partition}
		s.TopicID, s.Offset, s.Ticket, s.State = l.TopicID, page.Offset, page.Ticket, page.State
		err = cancel(ctx, s)
		// After these two errors, the next lookup shows what has become of the job.
		if err != nil && !errors.Is(err, protocol.UnknownJob) && !errors.Is(err, protocol.UnknownOutcome) {
			return nil, err
		}
		if err == nil && page.State == protocol.StateDead {
			cancelledDead = page.Offset
		}
	}
	return nil, &protocol.Error{Code: protocol.UnknownOutcome, Detail: fmt.Sprintf("a job in %s/%d has not ended", l.Topic, l.Partition), Hint: "cancel it again"}
}

// listAlso fills step.Also with the step's successors other than the one that the chain follows, and step.AlsoTotal
// with their number. It leaves out those that were removed, or that the user may not read.
func (t *Tracker) listAlso(ctx context.Context, step *Step) error {
	own := linkTo(&step.Status)
	page, err := t.branchesOf(ctx, &own, false)
	if err != nil || page.Successors <= 1 {
		return unlessHidden(err)
	}
	step.AlsoTotal = int(page.Successors) - 1
	for _, link := range page.Links {
		outputs := []jobwire.Link{link}
		if link.Topic != own.Topic {
			if outputs, err = t.inEachQueue(ctx, link); unlessHidden(err) != nil {
				return err
			}
		}
		for _, output := range outputs {
			if err := t.listOutput(ctx, step, &output); err != nil {
				return err
			}
		}
	}
	return nil
}

// listOutput adds the status of the step's successors in one partition of a queue to step.Also, up to MaxAlso in all.
// It skips the successor that the chain follows, which is listed as the next step.
func (t *Tracker) listOutput(ctx context.Context, step *Step, output *jobwire.Link) error {
	if len(step.Also) == MaxAlso {
		return nil
	}
	page, err := t.branchesOf(ctx, output, false)
	if err != nil {
		return unlessHidden(err)
	}
	successors := page.Links
	if next := &step.Status.Next; len(successors) > 0 && next.Topic == output.Topic && next.Partition == output.Partition {
		// The last successor in this partition is the next step, and is left out.
		successors = successors[:len(successors)-1]
	}
	for _, link := range successors[:min(len(successors), MaxAlso-len(step.Also))] {
		s, err := t.Status(ctx, Job{Follow: jobwire.Redrives | jobwire.WithLabels}.jobAt(link))
		if unlessHidden(err) != nil {
			return err
		}
		if err == nil {
			step.Also = append(step.Also, s)
		}
	}
	return nil
}

// unlessHidden drops the errors after which a flow is shown without some of its additional successors.
func unlessHidden(err error) error {
	if isGone(err) || errors.Is(err, errNoQueue) || errors.Is(err, protocol.Denied) {
		return nil
	}
	return err
}
