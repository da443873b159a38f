package workload

import (
	"context"
	"fmt"
	"math/rand/v2"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// passFilter gives a job the header that every filter wants, unless it is a step that bypasses the filter of its queue.
func (w *flows) passFilter(m *client.Message, at planning) {
	addressed := at.depth > 0 && m.Topic == ""
	if w.filtered && !addressed {
		m.Headers = append(m.Headers, eventHeaders(wantedEvent)...)
	}
}

// newOtherEvent plans a message that has the key of a recent flow, and that the queue's first filter does not want.
func (w *flows) newOtherEvent(rng *rand.Rand) (*model.OtherEvent, client.Message) {
	events := anyEvents(rng)
	if w.near.queue.Filter.Matches(events) {
		events = nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	j := &plannedJob{FlowJob: &model.FlowJob{Name: fmt.Sprint("other-", len(w.history.Others))}}
	j.template = client.Message{Topic: flowsTopic, Key: w.firstKey(rng), Headers: eventHeaders(events...)}
	if w.near.Undergoes(FilterChanges) { // it may enter the queue, where latest must not let it replace a flow
		j.template.SetHeader(client.HeaderJobType, []byte(j.Name))
	}
	w.jobs[j.Name] = j
	e := &model.OtherEvent{Job: j.FlowJob, Events: events, Published: w.Now()}
	w.history.Others = append(w.history.Others, e)
	return e, j.message(0, nil)
}

// publishOtherEvent waits only for some of its messages, because a wait makes the partition examine them at once.
func (w *flows) publishOtherEvent(ctx context.Context, rng *rand.Rand, producer *client.Producer) {
	ctx, cancel := context.WithTimeout(ctx, operatorPatience)
	defer cancel()
	e, m := w.newOtherEvent(rng)
	ack, err := producer.Send(ctx, m)
	w.Note(w.admin.Name, "publishes %s with key %q and events %q at %v, error %v", e.Job.Name, m.Key, e.Events, ack, err)
	if err != nil || rng.IntN(2) == 0 {
		return
	}
	var answer client.JobStatus
	call, err := w.Call(func() (err error) {
		answer, err = w.handle.Wait(ctx, ack.Job())
		return err
	})
	w.Note(w.admin.Name, "wait of %s: %v, filtered %v, error %v", e.Job.Name, answer.State, answer.Filtered, err)
	if err != nil {
		return
	}
	if answer.Filtered {
		w.near.Used(FilteredEvent)
	}
	w.locked(func() { e.Waited = new(flowStatusOf(call, answer)) })
}
