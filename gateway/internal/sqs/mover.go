package sqs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// A move task (StartMessageMoveTask) redrives the messages of a dead-letter queue, which this file calls letters. The
// task's record is stored with that queue, where every gateway can read it (see move.go).

const (
	taskPollInterval   = time.Second
	taskReportInterval = 5 * time.Second // each report changes the cluster's metadata
)

// Why a task ends early.
var (
	errCancelled      = errors.New("the task was cancelled")
	errGatewayStopped = errors.New("the gateway that ran the task has stopped or lost the broker; start another task for the remaining messages")
	errTakenOver      = errors.New("another gateway has resumed the task")
	errKeyRemoved     = errors.New("the access key that started the task was removed")
)

// mover runs one move task. Its fields do not change.
type mover struct {
	server  *Server
	session *native.Session
	client  *client.Client
	key     *accessKey
	task    task
	acked   uint64 // letters that had been removed before the task
}

// startMover runs a move task in the background, with a client of its own that outlives the HTTP request. register
// stores the task's record, and is called last, once nothing else can refuse the start. acked is the number of dead
// letters that had been removed before the task, from which its progress is counted. A gateway runs at most maxMoves
// tasks.
func (x *exchange) startMover(t task, acked uint64, register func(task) error) (err error) {
	defer func() {
		if err != nil {
			x.moves.Add(-1)
		}
	}()
	if x.moves.Add(1) > maxMoves {
		return requestThrottled.errorf("This gateway already runs %d move tasks.", maxMoves)
	}
	cl, err := x.dialClient()
	if err != nil {
		return err
	}
	if err := register(t); err != nil {
		x.closeClient(cl)
		return err
	}
	m, ctx := &mover{x.Server, x.session, cl, x.key, t, acked}, context.WithoutCancel(x.context())
	x.session.Go(func() {
		defer m.server.moves.Add(-1)
		defer m.server.closeClient(cl)
		m.run(ctx)
	})
	return nil
}

// step calls do with an exchange that makes requests to the broker as the task's user, limited to requestTimeout. A
// task outlives the HTTP request that started it, so it cannot use the exchange of that request.
func (m *mover) step(ctx context.Context, do func(*exchange) error) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return do(&exchange{Server: m.server, session: m.session, ctx: ctx})
}

// run moves the messages while watch reports the progress, and then stores the task's result. If this gateway stops,
// the task stays running, for another gateway to continue.
func (m *mover) run(ctx context.Context) {
	moving, stop := context.WithCancelCause(ctx)
	defer context.AfterFunc(m.server.stopping, func() { stop(errGatewayStopped) })()
	var watcher sync.WaitGroup
	watcher.Go(func() { stop(m.watch(ctx, moving.Done())) })
	moved, err := m.move(moving)
	if err == nil {
		err = m.step(ctx, m.checkNoneHidden)
	}
	if err != nil {
		err = cmp.Or(context.Cause(moving), err)
	}
	stop(nil)
	// Wait for the watcher, so that its last report cannot overwrite the result.
	watcher.Wait()

	t := m.task
	t.Moved += moved
	t.Reported = time.Now()
	switch {
	case err == nil:
		t.Status = completed
	case errors.Is(err, errCancelled):
		t.Status = cancelled
	case errors.Is(err, errTakenOver):
		// The record now belongs to the gateway that has resumed the task.
		return
	// The task stays running. Clearing the time of its last report lets another gateway resume it without waiting for
	// taskTimeout.
	case errors.Is(err, errGatewayStopped):
		t.Reported = time.Time{}
	default:
		t.Status, t.FailureReason = failed, fmt.Sprintf("%.400v", jobs.SeparateErrors(err)[0])
		m.server.options.Log.Warn("an SQS move task failed", "queue", t.source, "moved", moved, "error", err)
	}
	if err := m.step(ctx, func(x *exchange) error { return x.finishTask(t) }); err != nil {
		m.server.options.Log.Warn("cannot store the result of an SQS move task", "queue", t.source, "error", err)
	}
}

// watch calls report every taskPollInterval until done is closed. It returns early with the reason if the task must
// end. That includes failing to reach the broker for taskTimeout, after which other gateways consider the task
// abandoned.
func (m *mover) watch(ctx context.Context, done <-chan struct{}) error {
	for confirmed := time.Now(); time.Since(confirmed) < taskTimeout; {
		select {
		case <-done:
			return nil
		case <-time.After(taskPollInterval):
		}
		// The task runs with the rights of its access key, and must not outlast that.
		if m.key != nil && m.server.options.Keys.find(m.key.id) == nil {
			return errKeyRemoved
		}
		switch err := m.step(ctx, m.report); {
		case err == nil:
			confirmed = time.Now()
		case errors.Is(err, errCancelled), errors.Is(err, errTakenOver), errors.Is(err, errGatewayStopped):
			return err
		}
	}
	return errGatewayStopped
}

// finishTask stores the last state of a run, unless another gateway has resumed the task.
func (x *exchange) finishTask(t task) error {
	list, err := x.tasksOf(t.source)
	if err != nil || slices.ContainsFunc(list, func(stored task) bool { return stored.id == t.id && stored.runner() != t.runner() }) {
		return err
	}
	return x.storeTask(t, nil)
}

// countMoved sets the task's progress from the number of acknowledged dead letters before the task and now. That is an
// estimate, since others can remove dead letters too, so it is kept between 0 and the number that the task set out to
// move.
func (t *task) countMoved(before, now uint64) { t.Moved = min(max(now, before)-before, t.ToMove) }

// report reads the task's stored record, and returns the reason if the task must end: it was cancelled, another gateway
// has taken it over, or it already counts as failed. Otherwise it stores the progress once in taskReportInterval, which
// also shows other gateways that the task is alive.
func (m *mover) report(x *exchange) error {
	list, err := x.tasksOf(m.task.source)
	i := slices.IndexFunc(list, func(t task) bool { return t.id == m.task.id })
	switch {
	case err != nil:
		return err
	case i >= 0 && list[i].runner() != m.task.runner():
		return errTakenOver
	// If the task's record is gone, the queue has been created again, which counts as a cancellation.
	case i < 0 || list[i].Status == cancelling || list[i].Status == cancelled:
		return errCancelled
	// Clients may already have seen the task as failed, so it must not go on.
	case list[i].Status != running:
		return errGatewayStopped
	case time.Since(list[i].Reported) < taskReportInterval:
		return nil
	}
	letters, err := x.showSubscription(m.task.source, deadLetterSubscription)
	if err != nil {
		return err
	}
	t := list[i]
	t.countMoved(m.acked, letters.Counts.Acked)
	return x.saveTask(t, nil)
}

// move redrives the letters that no SQS worker holds, and returns how many it has moved.
//
// A letter that returns to its own topic goes only to the queue that failed it, because the topic's other queues have
// had it. In any other topic it is a new message. The two kinds need different options, so each has its own redrive.
func (m *mover) move(ctx context.Context) (moved uint64, err error) {
	visible := func(r *client.Record) (bool, error) { return m.isVisible(ctx, r) }
	destination := queueOfARN(m.task.DestinationArn)
	returns := func(d jobs.Letter) bool { return destination == "" || destination == d.Origin.Topic }
	// refused keeps the first reason for which a letter was left behind. The other letters are still moved.
	var refused error
	selected := func(r *client.Record) bool {
		if !m.task.covers(r) {
			return false
		}
		err := m.task.checkRepeat(r)
		refused = cmp.Or(refused, err)
		return err == nil
	}
	// First redrive the letters that return to their own topic.
	stats, err := m.client.Redrive(ctx, m.task.source, client.RedriveOptions{Rate: float64(m.task.Rate), Confirm: visible, Filter: func(r *client.Record) bool {
		return returns(jobs.LetterOf(r)) && selected(r)
	}})
	if stats.Cancelled > 0 {
		refused = cmp.Or(refused, fmt.Errorf("did not move %d of the messages, because their flows were cancelled; delete them, or move them to another queue", stats.Cancelled))
	}
	// Without a destination, every letter returns to its own topic and the first redrive has covered it.
	if destination == "" || stats.Left == 0 {
		return stats.Redriven, errors.Join(refused, err)
	}
	// Then move the remaining letters into the destination.
	rest, restErr := m.client.Redrive(ctx, m.task.source, client.RedriveOptions{Rate: float64(m.task.Rate), Into: destination, Confirm: visible, Filter: func(r *client.Record) bool {
		return !returns(jobs.LetterOf(r)) && selected(r)
	}})
	return stats.Redriven + rest.Redriven, errors.Join(refused, err, restErr)
}

// checkNoneHidden returns an error if the task has finished but could not reach some of the queue's messages, such as
// those that came back from the queue's own dead-letter queue. A move reads the subscription dead-letters, while SQS
// clients read another. A message that is settled only in the first is still in the queue, and no move can see it.
//
// The counts only grow, so reading dead-letters first means that a concurrent delete causes no false alarm.
func (m *mover) checkNoneHidden(x *exchange) error {
	var settled [2]uint64
	for i, name := range []string{deadLetterSubscription, subscription} {
		info, err := x.showSubscription(m.task.source, name)
		if err != nil {
			return err
		}
		for _, p := range info.Partitions {
			settled[i] += p.End - p.Counts.Ready - p.Counts.Leased - p.Counts.Retrying
		}
	}
	if settled[0] > settled[1] {
		return fmt.Errorf("a redrive cannot reach %d of the messages; receive them and send them on", settled[0]-settled[1])
	}
	return nil
}

// isVisible reports whether a dead letter may be moved, which is when SQS clients could still receive it from the
// dead-letter queue. The move reads through a subscription of its own, so it would otherwise also move messages that an
// SQS worker holds or has deleted.
func (m *mover) isVisible(ctx context.Context, r *client.Record) (bool, error) {
	var page protocol.PeekReply
	err := m.step(ctx, func(x *exchange) error {
		return x.ask(protocol.OpPeek, 0, r.Topic, &protocol.Peek{Partition: r.Partition, Name: subscription, State: protocol.StateAny, From: r.Offset, Limit: 1}, &page)
	})
	return len(page.Items) == 1 && page.Items[0].Offset == r.Offset && page.Items[0].State != protocol.StateLeased, err
}
