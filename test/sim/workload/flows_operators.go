package workload

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

func (w *flows) startFlowOperators() {
	w.near.Operate()
	w.far.Operate()
	withFlow := func(step func(context.Context, *rand.Rand, *startedFlow)) func(context.Context, *rand.Rand) {
		return func(ctx context.Context, rng *rand.Rand) {
			if f := w.recentFlow(rng); f != nil {
				step(ctx, rng, f)
			}
		}
	}
	w.operate("flows.statuses", 80, 200*time.Millisecond, withFlow(w.askFlow))
	w.operate("flows.cancels", 45, 1500*time.Millisecond, withFlow(w.cancelFlow))
	w.operate("flows.readers", 40, 2*time.Second, func(ctx context.Context, rng *rand.Rand) {
		copies := [][]client.ReadOption{nil, {client.FromFollower()}, {client.IncludeDeleted()}, {client.FromFollower(), client.IncludeDeleted()}}
		_ = w.readStream(ctx, OneOf(rng, copies...)...) // the history has what it got
	})
	if w.redrives {
		w.operate("flows.redrives.early", 70, 3*time.Second, func(ctx context.Context, rng *rand.Rand) {
			_ = w.redrive(ctx, OneOf(rng, flowsTopic, flowsTopic, farTopic), OneOf[uint64](rng, 0, 1)) // Drain repeats it
		})
	}
}

func (w *flows) recentFlow(rng *rand.Rand) *startedFlow {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.started) == 0 {
		return nil
	}
	among := OneOf(rng, 3, 3, 30)
	return OneOf(rng, w.started[max(0, len(w.started)-among):]...)
}

func flowStatusOf(call model.Call, s client.JobStatus) model.FlowStatus {
	return model.FlowStatus{Call: call, State: model.State(s.State.String()), Attempts: s.Attempts, Result: digestOf(s.Result), Filtered: s.Filtered,
		KilledByBug: s.State == protocol.StateDead && strings.HasSuffix(s.Error, bugReason), ResultLost: s.ResultError != "", Progress: s.Progress}
}

// observeFlow makes a request that answers with the status of a flow's current job.
func (w *flows) observeFlow(f *startedFlow, verb string, ask func() (client.JobStatus, error)) (model.FlowStatus, error) {
	var answer client.JobStatus
	call, err := w.Call(func() (err error) {
		answer, err = ask()
		return err
	})
	w.Note(w.admin.Name, "%s of flow %s: %v at %d@%d, %q, error %v", verb, f.First.Name, answer.State, answer.Partition, answer.Offset, answer.Progress, err)
	s := flowStatusOf(call, answer)
	if errors.Is(err, protocol.UnknownJob) {
		s.State = model.StateUnknown
	}
	if err == nil || s.State == model.StateUnknown {
		w.Reach("flow " + string(s.State))
		w.mu.Lock()
		defer w.mu.Unlock()
		f.Statuses = append(f.Statuses, s)
	}
	return s, err
}

// askFlow needs no error, because the history has it.
func (w *flows) askFlow(ctx context.Context, rng *rand.Rand, f *startedFlow) {
	switch rng.IntN(8) {
	case 0:
		_, _ = w.observeFlow(f, "wait", func() (client.JobStatus, error) { return w.handle.Wait(ctx, f.job) }) // the history has it
	case 1:
		drawn, err := w.handle.Flow(ctx, f.job, 100, 2)
		if err == nil && w.typed {
			w.checkDrawing(f, drawn)
		}
	default:
		_, _ = w.observeFlow(f, "status", func() (client.JobStatus, error) { return w.handle.Status(ctx, f.job.Follow()) }) // likewise
	}
}

// checkDrawing requires that the steps of a flow are those that were planned.
func (w *flows) checkDrawing(f *startedFlow, drawn client.Flow) {
	settings := w.settingsSoFar()
	if settings.Volatile { // another job may have taken the offset
		return
	}
	planned := f.First
	for i, step := range drawn.Steps {
		unreadable := step.Type == "" && (settings.Forgets || !step.Status.Ended() || step.Status.Offset == client.NoOffset) // removed, or not visible yet
		if !w.Require(planned != nil && (step.Type == planned.Name || unreadable), "flow/status", "step %d of flow %s is %+v", i, f.First.Name, step) {
			return
		}
		if step.Status.Continued { // a dead step is followed by its copy
			planned = planned.Next
		}
	}
}

// cancelFlow cancels a whole flow, or one part of the batch that its first job has returned.
func (w *flows) cancelFlow(ctx context.Context, rng *rand.Rand, f *startedFlow) {
	if len(f.First.Parts) > 0 && rng.IntN(2) == 0 {
		w.cancelPart(ctx, f, rng.IntN(len(f.First.Parts)))
		return
	}
	w.noteCancel(f.First)
	s, err := w.observeFlow(f, "cancel", func() (client.JobStatus, error) { return w.handle.Cancel(ctx, f.job) })
	if err == nil && s.State == model.StateCancelled {
		w.near.Acted(Cancels)
		w.mu.Lock()
		defer w.mu.Unlock()
		f.Stopped = append(f.Stopped, s.Call)
	}
}

// noteCancel precedes a request, because a callback may see its effect before the answer arrives.
func (w *flows) noteCancel(j *model.FlowJob) {
	w.mu.Lock()
	defer w.mu.Unlock()
	j.Cancels = append(j.Cancels, model.Call{Start: w.Now(), End: model.Never})
}

func (w *flows) cancelPart(ctx context.Context, f *startedFlow, n int) {
	i := 0
	for part, err := range w.handle.Parts(ctx, f.job.OmitResult()) {
		if err == nil && i == n {
			w.noteCancel(f.First.Parts[n])
			s, err := w.handle.Cancel(ctx, client.JobAt(part.Partition, part.Offset))
			w.Note(w.admin.Name, "cancels part %s: %v, error %v", f.First.Parts[n].Name, s.State, err)
			return
		}
		i++
	}
}

// redrive returns up to limit jobs that a bug has killed; 0 = all.
func (w *flows) redrive(ctx context.Context, topic string, limit uint64) error {
	start := w.Now()
	stats, err := w.admin.Redrive(ctx, topic+".dlq", client.RedriveOptions{
		Limit:  limit,
		Filter: isKilledByBug,
		Confirm: func(letter *client.Record) (bool, error) {
			j, _ := w.jobOf(letter)
			w.locked(func() { j.Redriven = append(j.Redriven, letter.Offset) })
			return true, nil
		},
	})
	call := model.Call{Start: start, End: w.Now(), Outcome: OutcomeOf(err)}
	w.locked(func() { w.history.Redrives = append(w.history.Redrives, call) })
	w.Note(w.admin.Name, "redrives %s: %+v, error %v", topic, stats, err)
	if stats.Redriven > 0 {
		w.targetOf(topic).Acted(Redrives)
	}
	return unless(err, protocol.UnknownTopic) // no job has died
}

// redriveAll fails while an interrupted redrive still holds letters, because another one would leave those.
func (w *flows) redriveAll(ctx context.Context, topic string) error {
	info, err := w.admin.DescribeSubscription(ctx, topic+".dlq", client.DeadLetterSubscription)
	if err != nil {
		return unless(err, protocol.UnknownTopic)
	}
	if info.Counts.Leased+info.Counts.Retrying > 0 {
		return errors.New("an earlier redrive holds letters")
	}
	return w.redrive(ctx, topic, 0)
}

func isKilledByBug(letter *client.Record) bool {
	reason, _ := letter.Headers.Get("x-dead-error")
	return string(reason) == bugReason
}

// readLetters records the dead letters that no bug explains.
func (w *flows) readLetters(ctx context.Context, topic string) error {
	err := w.admin.ReadAll(ctx, topic+".dlq", func(letter *client.Record) {
		j, _ := w.jobOf(letter)
		if j == nil || isKilledByBug(letter) {
			return
		}
		reason, _ := letter.Headers.Get("x-dead-reason")
		detail, _ := letter.Headers.Get("x-dead-error")
		w.Note(w.admin.Name, "finds a letter of job %s with key %q: %s: %s", j.Name, letter.Key, reason, detail)
		if string(detail) != queue.ReasonMayBeOutdated {
			w.locked(func() { j.Letter = string(reason) })
			return
		}
		moved := w.targetOf(topic).mayHaveMoved(letter.Key)
		w.locked(func() { j.MayBeOutdated, j.KeyMoved = true, moved })
	})
	return unless(err, protocol.UnknownTopic)
}

// readStream records which jobs a reader of committed messages gets.
func (w *flows) readStream(ctx context.Context, options ...client.ReadOption) error {
	for r, err := range w.admin.Read(ctx, flowsTopic, append(options, client.From(protocol.Start), client.Until(protocol.End))...) {
		if err != nil {
			return err
		}
		w.near.Used(StreamReader)
		j, _ := w.jobOf(r)
		parent, _ := r.Headers.Get(client.HeaderFlowParent)
		_, redriven := r.Headers.Get(client.HeaderRedriven)
		queueOnly := redriven || strings.HasPrefix(string(parent), flowsTopic+"/")
		w.locked(func() { j.Read, j.ReadAsEvent = true, j.ReadAsEvent || queueOnly })
	}
	return nil
}
