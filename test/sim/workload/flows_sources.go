package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// scheduleName is the name of the schedule, and of its jobs until they are first seen.
const scheduleName = "tick"

// startSources starts what publishes the first jobs of flows.
func (w *flows) startSources(ctx context.Context) error {
	producer, err := w.admin.NewProducer(client.DeliveryTimeout(time.Minute))
	if err != nil {
		return err
	}
	burst := Pick(w.Choices, "flows.bursts", 35, 1, 25) // a backlog of first jobs fills the limits
	w.Repeat("flow starts", 600*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
		for i := 0; i < burst && w.Loaded() && w.needsFlows(); i++ {
			w.publishFlow(ctx, rng, producer)
			Sleep(ctx, time.Millisecond) // the model orders publishes by their times
		}
	})
	if w.near.mayFilter() {
		w.Repeat("other events", 300*time.Millisecond, func(ctx context.Context, rng *rand.Rand) { w.publishOtherEvent(ctx, rng, producer) })
	}
	if w.On("flows.transactions", 40) {
		for _, id := range []string{"flow-txn-0", "flow-txn-1"} {
			w.Repeat(id, 2*time.Second, func(ctx context.Context, rng *rand.Rand) {
				w.Note(id, "ends a transaction, error %v", w.publishInTransaction(ctx, rng, id))
			})
		}
	}
	if w.scheduled = w.On("flows.schedule", 30); !w.scheduled {
		return nil
	}
	schedule := client.Cron{Topic: flowsTopic, Name: scheduleName, Every: 2 * time.Second, Value: jobValue(scheduleName, 0)}
	if w.filtered {
		schedule.Headers = eventHeaders(wantedEvent)
	}
	_, err = w.admin.PutCron(ctx, schedule)
	if isNoRoom(err) {
		return nil
	}
	return err
}

func (w *flows) stopSchedule(ctx context.Context) error {
	if !w.scheduled {
		return nil
	}
	return Eventually(ctx, func() error { return unless(w.admin.DeleteCron(ctx, flowsTopic, scheduleName), protocol.UnknownCron) })
}

func (w *flows) needsFlows() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.jobs)-len(w.history.Others) < maxFlowJobs
}

// newFlow plans a flow whose first job is published now.
func (w *flows) newFlow(rng *rand.Rand) (*model.Flow, client.Message) {
	w.mu.Lock()
	defer w.mu.Unlock()
	first := w.plan(rng, fmt.Sprint(len(w.history.Flows)), planning{})
	f := &model.Flow{First: first.FlowJob, Publish: model.Call{Start: w.Now(), End: model.Never}}
	w.history.Flows = append(w.history.Flows, f)
	m := first.message(0, nil)
	m.Topic = flowsTopic
	return f, m
}

// published records the outcome of a flow's publish or transaction.
func (w *flows) published(f *model.Flow, ack client.Ack, outcome model.Outcome) {
	w.Note(w.admin.Name, "starts flow %s with key %q at %v: %v", f.First.Name, f.First.Key, ack, outcome)
	w.mu.Lock()
	defer w.mu.Unlock()
	f.Publish.Outcome = outcome
	if outcome == model.Done {
		f.Publish.End = w.Now()
		f.Partition = ack.Partition
		w.started = append(w.started, &startedFlow{f, ack.Job()})
	}
}

func (w *flows) publishFlow(ctx context.Context, rng *rand.Rand, producer *client.Producer) {
	f, m := w.newFlow(rng)
	if w.On("flows.ids", 35) && rng.IntN(2) == 0 {
		m.ID = f.First.Name
	}
	ack, err := producer.Send(ctx, m)
	mayOutliveID := m.ID != "" && w.near.Ever("id_window") && w.Conditions().OutageBefore(w.Now())
	w.locked(func() { f.Publish.MayRepeat = mayOutliveID })
	if err != nil {
		w.Note(w.admin.Name, "cannot start flow %s: %v", f.First.Name, err)
	}
	if err == nil && ack.Scheduled() {
		w.near.Used(DelayedJob)
	}
	w.published(f, ack, OutcomeOf(err))
}

// publishInTransaction starts a few flows together, or aborts them.
func (w *flows) publishInTransaction(ctx context.Context, rng *rand.Rand, id string) error {
	if !w.needsFlows() {
		return nil
	}
	const timeout = 5 * time.Second
	producer, err := w.admin.NewTransactionalProducer(ctx, id, client.TransactionTimeout(timeout), client.DeliveryTimeout(2*timeout))
	if err != nil {
		return err
	}
	tx, err := producer.Begin(ctx)
	if err != nil {
		return errors.Join(err, producer.Close(ctx))
	}
	var started []*model.Flow
	var acks []client.Ack
	for n := OneOf(rng, 1, 2, 4); n > 0 && err == nil; n-- {
		f, m := w.newFlow(rng)
		m.Delay = 0 // a transaction refuses it
		var ack client.Ack
		ack, err = tx.Send(ctx, m)
		started = append(started, f)
		acks = append(acks, ack)
		Sleep(ctx, Between(rng, 0, 300*time.Millisecond))
	}
	if err == nil && w.near.mayFilter() {
		_, m := w.newOtherEvent(rng)
		_, err = tx.Send(ctx, m)
	}
	outcome := model.Refused
	if err == nil {
		outcome, err = w.endTransaction(ctx, rng, tx)
	}
	for i, f := range started {
		w.published(f, acks[i], outcome)
	}
	return errors.Join(err, producer.Close(ctx)) // it aborts an open transaction
}

func (w *flows) endTransaction(ctx context.Context, rng *rand.Rand, tx *client.Transaction) (model.Outcome, error) {
	if rng.IntN(3) == 0 {
		w.near.Used(AbortedTxn)
		return model.Refused, tx.Abort(ctx)
	}
	err := tx.Commit(ctx)
	switch {
	case err == nil:
		w.near.Used(CommittedTxn)
		return model.Done, nil
	case errors.Is(err, client.ErrTransactionAborted):
		return model.Refused, err
	}
	return model.Unknown, err
}

// occurrence returns the job of a schedule's message, and plans its flow if it is new. mu is held.
func (w *flows) occurrence(r *client.Record) *plannedJob {
	name := scheduleName + "-" + cronHeader(r, "time")
	if j := w.jobs[name]; j != nil {
		return j
	}
	first := w.plan(w.Rand(name), name, planning{})
	if first.Ending == model.Fails { // the schedule's message has no limit of its own
		first.Ending = model.Rejects
		first.MaxAttempts = 0
	}
	stored := w.Since(r.Time())
	w.history.Flows = append(w.history.Flows, &model.Flow{First: first.FlowJob, Partition: r.Partition, Publish: model.Call{Start: stored, End: stored, Outcome: model.Done}})
	return first
}
