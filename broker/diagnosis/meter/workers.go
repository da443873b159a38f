package meter

import (
	"maps"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

const (
	workerMemory = 15 * time.Minute // how long a worker without a connection is remembered
	maxAbsent    = 256              // such workers of one queue in one partition
)

// workers are the consumers of one queue in one partition, by display name. An HTTP or gateway worker has a new
// consumer number for each receive, so only its name identifies it.
type workers struct {
	byName map[string]*Worker
	Absent int   // entries without a connection
	left   int64 // when a consumer last left, ns since 1970; 0 = never

	refused map[uint64]*Worker // by Worker.refusedAs
}

// Consumer is the part of partition.ConsumerOptions that identifies a worker.
type Consumer struct {
	Consumer            uint64
	Holder              string
	Detached, Ascending bool
}

// Worker is the consumers with one name.
type Worker struct {
	name              string
	attached, polling int  // connections without and with ConsumerOptions.Detached
	polls             bool // its last connection was detached, and it has not retired
	left              int64
	refusedAs         uint64 // the consumer of its last refused transaction
	acked, failed     uint64
	recent            [PastIntervals + 1]activity.Outcomes // the newest interval first

	receives int // open receives of SQS clients
	peak     int // the most of them at one time, as of peaked
	peaked   int64
}

func (w *Worker) connected() bool { return w.attached+w.polling > 0 }

func (w *Worker) connections(detached bool) *int {
	if detached {
		return &w.polling
	}
	return &w.attached
}

// JoinWorker counts a new consumer under its worker, which is identified by name, and returns that Worker. It returns
// nil for a consumer that is no worker: a tool that acts on chosen messages, or an unnamed request that holds no lease.
// For SQS clients, which have no names of their own, it also tracks the peak number of concurrent receives.
func (q *Queue) JoinWorker(o Consumer) *Worker {
	name, named := o.Holder, true
	// An unnamed request only settles what an earlier receive has leased, so it counts for the holder of that lease.
	if o.Detached && name == "" {
		name, named = q.Machine.Holder(o.Consumer)
	}
	if !named || o.Ascending { // a tool that acts on chosen messages
		return nil
	}
	all := &q.Meter.Workers
	w := all.byName[name]
	if w == nil {
		if all.byName == nil {
			all.byName = make(map[string]*Worker)
		}
		w = &Worker{name: name}
		all.byName[name] = w
	} else if !w.connected() {
		all.Absent--
	}
	*w.connections(o.Detached)++
	w.polls = o.Detached
	if activity.IsSQS(o.Holder) {
		w.receives++
		if now := q.Now; w.receives >= w.peak || env.Age(w.peaked, now) > activity.Window {
			w.peak, w.peaked = w.receives, now
		}
	}
	return w
}

// Measure counts an ack or a failure for its worker, which may be nil, and how long the job has run since leased. That
// is 0 for a late ack, whose lease is gone. Extensions, releases and snoozes are not counted, because the job has not
// finished.
func (q *Queue) Measure(w *Worker, it *protocol.SettleItem, leased, now int64) {
	if w == nil || it.Verb == protocol.SettleExtend || it.Verb == protocol.SettleRelease || it.Verb == protocol.SettleSnooze {
		return
	}
	n := uint64(it.Records)
	if it.Verb == protocol.SettleAck {
		w.acked += n
		w.recent[0].Acked += n
		if leased > 0 {
			q.Meter.slowest.add(env.Age(leased, now), now)
		}
	} else {
		w.failed += n
		w.recent[0].Failed += n
	}
	t := &q.Meter.current
	if leased > 0 {
		t.handled, t.handlerNanos = t.handled+n, t.handlerNanos+float64(n)*float64(env.Age(leased, now))
	}
}

// MeasureTransaction counts the acks that a worker makes in a transaction, for the queue and for that worker. It must
// run before they are applied, because it needs the leases to find the worker's name and how long the jobs have run.
func (q *Queue) MeasureTransaction(in *txn.Input, acks []protocol.Settled, now int64) {
	q.countOutcomes(acks, now)
	name, _ := q.Machine.Holder(in.Consumer)
	for _, it := range in.Acks {
		it.Verb = protocol.SettleAck
		q.Measure(q.Meter.Workers.byName[name], &it, q.Machine.LeasedAt(it.Lease), now)
	}
}

// SeeRefusedWorker counts a refused transaction as a sign of life. An HTTP worker that repeats one makes no other
// request, and goes on after its lease has expired, when the queue no longer knows its name.
func (q *Queue) SeeRefusedWorker(consumer uint64) {
	all := &q.Meter.Workers
	w := all.refused[consumer]
	if name, holds := q.Machine.Holder(consumer); holds {
		w = all.byName[name]
	}
	if w == nil {
		return
	}
	if all.refused == nil {
		all.refused = map[uint64]*Worker{}
	}
	delete(all.refused, w.refusedAs) // one entry for each worker bounds the map
	all.refused[consumer] = w
	w.refusedAs = consumer
	w.left, all.left = q.Now, q.Now
}

// Leave records that a connection of the worker w has ended; w is nil for a consumer that is no worker. A worker
// without connections is still listed for a while. If there are more than maxAbsent of those, the ones that left before
// the average are forgotten, which bounds the memory.
func (all *workers) Leave(w *Worker, o Consumer, now int64) {
	if w == nil {
		return
	}
	*w.connections(o.Detached)--
	if activity.IsSQS(o.Holder) {
		w.receives--
	}
	w.left, all.left = now, now
	if w.connected() {
		return
	}
	if all.Absent++; all.Absent > maxAbsent {
		all.forget(all.meanLeft())
	}
}

// Retire is Leave for a worker that has said that it stops, so that no further request of it is expected.
func (all *workers) Retire(w *Worker, o Consumer, now int64) {
	if w != nil {
		w.polls = false
	}
	all.Leave(w, o, now)
}

// meanLeft returns the average time at which the workers without a connection left. Leave uses it to forget about the
// older half of them without sorting.
func (all *workers) meanLeft() int64 {
	var mean time.Duration
	for _, w := range all.byName {
		if !w.connected() {
			mean += env.Age(w.left, all.left) / time.Duration(all.Absent)
		}
	}
	return all.left - int64(mean)
}

// forget removes the workers that left no later than until.
func (all *workers) forget(until int64) {
	before := len(all.byName)
	maps.DeleteFunc(all.byName, func(_ string, w *Worker) bool { return !w.connected() && w.left <= until })
	all.Absent -= before - len(all.byName)
	maps.DeleteFunc(all.refused, func(_ uint64, w *Worker) bool { return all.byName[w.name] != w })
	if len(all.byName) == 0 {
		all.byName, all.refused = nil, nil
	}
}

// rotate starts a new interval for each worker's recent acks and failures, and drops the oldest.
func (all *workers) rotate() {
	for _, w := range all.byName {
		copy(w.recent[1:], w.recent[:])
		w.recent[0] = activity.Outcomes{}
	}
}

// shift moves the workers' times by that many ns after somebody has set the system clock, so that their ages stay
// right.
func (all *workers) shift(by int64) {
	if all.left != 0 {
		all.left += by
	}
	for _, w := range all.byName {
		w.left, w.peaked = w.left+by, w.peaked+by
	}
}

// ReadWorkers adds each known worker to r, the queue's diagnosis, with its connection, its results and the jobs that it
// holds. The holder of a lease is listed even if it has not connected to this leader, as after a failover.
func (q *Queue) ReadWorkers(r *activity.Reading, now int64) {
	text := func(name string) string { return strings.ToValidUTF8(name, "\uFFFD") } // as it would arrive from another node
	for name, w := range q.Meter.Workers.byName {
		reading := activity.WorkerReading{Connected: w.attached > 0, Polls: w.polls || w.polling > 0, Receives: w.peak, Acked: w.acked, Failed: w.failed}
		if !w.connected() {
			reading.Seen = env.Age(w.left, now)
		}
		for _, outcomes := range w.recent {
			reading.Recent = reading.Recent.Plus(outcomes)
		}
		r.AddWorker(text(name), reading)
	}
	q.Machine.EachLease(func(holder string, first uint64, messages int, since int64) {
		reading := activity.WorkerReading{Seen: env.Age(since, now), Held: uint64(messages), HeldFor: env.Age(since, now), Partition: q.Log.Number, Offset: first}
		reading.LongHeld.Add(reading.HeldFor, messages)
		r.AddWorker(text(holder), reading)
	})
}
