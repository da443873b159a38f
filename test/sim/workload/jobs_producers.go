package workload

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

const (
	// Every job has this header, so that one trace finds them all.
	traceHeader, traceValue = "sim", "job"
	// maxJobs keeps a seed fast.
	maxJobs = 450
)

// sentJob is a job and the broker's answer to it.
type sentJob struct {
	*model.Publish
	message client.Message
	ack     client.Ack

	hasTimedID, redriven bool
}

// jobStyle is how the producers of a run publish.
type jobStyle struct {
	keys                             int
	padding                          int // most bytes of a value
	keyless, priorities, delays, ttl bool
	ids, timedIDs, types, events     bool
}

func (w *jobs) startProducers(ctx context.Context) error {
	style := jobStyle{
		keys:       Pick(w.Choices, "jobs.keys", 50, 6, 3, 12),
		padding:    Pick(w.Choices, "jobs.value_bytes", 50, 0, 1500),
		keyless:    w.On("jobs.keyless", 30),
		priorities: w.On("jobs.priorities", 40),
		delays:     w.On("jobs.delays", 50),
		ttl:        w.On("jobs.own_ttl", 15),
		timedIDs:   w.On("jobs.timed_ids", 50),
		types:      w.On("jobs.types", 40),
		events:     slices.ContainsFunc(w.queues, func(q *jobQueue) bool { return q.target.mayFilter() }),
	}
	for i := range Pick(w.Choices, "jobs.producers", 40, 1, 2) {
		name := fmt.Sprint("producer-", i)
		process, err := w.Connect(ctx, name)
		if err != nil {
			return err
		}
		timeout := Pick(w.Choices, name+".delivery_timeout", 30, time.Minute, 2*time.Second)
		p, err := process.NewProducer(client.DeliveryTimeout(timeout), client.Linger(Pick(w.Choices, name+".linger", 20, 0, 20*time.Millisecond)))
		if err != nil {
			return err
		}
		w.producers = append(w.producers, p)
		style := style
		style.ids = w.On(name+".ids", 40)
		w.Repeat(name, Pick(w.Choices, "jobs.interval", 30, 120*time.Millisecond, 10*time.Millisecond), func(_ context.Context, rng *rand.Rand) { w.publish(rng, i, style, rng.IntN(style.keys)) })
		if i == 0 && w.On("jobs.floods", 50) {
			w.Repeat("floods", 2*time.Second, func(_ context.Context, rng *rand.Rand) { w.flood(rng, style) })
		}
		if w.Fault(name+".disconnects", 15) {
			w.Repeat(name+" disconnects", 3*time.Second, func(context.Context, *rand.Rand) { process.Disconnect() })
		}
	}
	return nil
}

// flood publishes many jobs at once, with one key or with all.
func (w *jobs) flood(rng *rand.Rand, style jobStyle) {
	keys := OneOf(rng, 1, style.keys, style.keys)
	for i := range 20 + rng.IntN(100) {
		w.publish(rng, 0, style, i%keys)
	}
}

func (w *jobs) publish(rng *rand.Rand, producer int, style jobStyle, key int) {
	// One goroutine at a time publishes, so that the numbers have the order of the calls.
	w.publishing.Lock()
	defer w.publishing.Unlock()
	j := w.newJob(rng, producer, style, key)
	if j == nil {
		return
	}
	actor := fmt.Sprint("producer-", producer)
	w.Note(actor, "publishes job %d: key %q, priority %d, due %v, ttl %v, events %q", j.Number, j.Key, j.Priority, j.Due, j.TTL, j.Events)
	done := func(ack client.Ack, err error) {
		w.Note(actor, "job %d is %v, error %v", j.Number, ack, err)
		w.countPublish(j.Number, err)
		w.mu.Lock()
		defer w.mu.Unlock()
		w.answered++
		j.End, j.Outcome = w.Now(), OutcomeOf(err)
		j.ack, j.Address = ack, model.Address{Partition: ack.Partition, Offset: ack.Offset}
		w.Reach("publish " + j.Outcome.String())
		if ack.Duplicate {
			w.Reach("publish recognized as a retry")
		}
	}
	if err := w.producers[producer].Async(j.message, done); err != nil {
		done(client.Ack{}, err)
	}
}

// isKeyFull reports whether the jobs of a key need half of the drain's time at a queue's key_rate. The other half is for
// their retries. A patient run has no limit on its jobs. The caller holds w.mu.
func (w *jobs) isKeyFull(key string) bool {
	if w.patient {
		return false
	}
	jobsOfKey := 0
	for _, j := range w.sent {
		if j.Key == key {
			jobsOfKey++
		}
	}
	return slices.ContainsFunc(w.queues, func(q *jobQueue) bool {
		return q.KeyRatePerSecond > 0 && float64(jobsOfKey) >= q.KeyRatePerSecond*Patience.Seconds()/2
	})
}

// newJob returns nil if the run or the key has enough jobs.
func (w *jobs) newJob(rng *rand.Rand, producer int, style jobStyle, key int) *sentJob {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.mayPublish(len(w.sent), w.answered, maxJobs) {
		return nil
	}
	p := &model.Publish{Number: len(w.sent), Producer: producer, Priority: int(protocol.LaneNormal), TTL: w.settings.Duration("ttl")}
	p.Start = w.Now()
	m := client.Message{Topic: jobsTopic, Headers: []client.Header{{Name: traceHeader, Value: []byte(traceValue)}}}
	m.Value = []byte(strconv.Itoa(p.Number) + " " + strings.Repeat("x", rng.IntN(style.padding+1)))
	if !style.keyless || rng.IntN(4) > 0 {
		p.Key = fmt.Sprint("k", key)
		if w.isKeyFull(p.Key) {
			return nil
		}
		m.Key = []byte(p.Key)
	}
	if style.priorities {
		lane := OneOf(rng, protocol.LaneCritical, protocol.LaneNormal, protocol.LaneNormal, protocol.LaneBackground)
		p.Priority, m.Lane = int(lane), client.LaneOf(lane)
	}
	if style.delays && rng.IntN(5) == 0 {
		p.Due = p.Start + Between(rng, time.Millisecond, w.paced(4*time.Second))
		m.DeliverAt = w.Time(p.Due)
	}
	// The topic's time to live stays the only one, so that a redriven job has the same.
	if style.ttl && p.TTL == 0 && rng.IntN(3) == 0 {
		p.TTL = time.Duration(200+rng.IntN(3000)) * time.Millisecond
		m.TTL = p.TTL
	}
	if style.types {
		p.Type = OneOf(rng, "", "mail", "mail", "index")
		m.Headers = append(m.Headers, client.Header{Name: client.HeaderJobType, Value: []byte(p.Type)})
	}
	if style.events {
		p.Events = anyEvents(rng)
		m.Headers = append(m.Headers, eventHeaders(p.Events...)...)
	}
	hasTimedID := style.ids && style.timedIDs
	if hasTimedID {
		m.ID = timedID(w.Time(p.Start), p.Number)
	} else if style.ids {
		m.ID = fmt.Sprint("id-", p.Number)
	}
	p.HasID = style.ids
	j := &sentJob{Publish: p, message: m, hasTimedID: hasTimedID}
	w.sent = append(w.sent, j)
	w.history.Publishes = append(w.history.Publishes, p)
	return j
}

// identify returns the number of the job in a record, and whether the record is what was published. w.mu is held.
func (w *jobs) identify(r *client.Record) (number int, intact bool) {
	digits, _, _ := strings.Cut(string(r.Value), " ")
	number, err := strconv.Atoi(digits)
	if err != nil || number < 0 || number >= len(w.sent) {
		return 0, false
	}
	j := w.sent[number]
	samePriority := r.Lane.String() == client.LaneOf(protocol.Lane(j.Priority)).String()
	return number, bytes.Equal(r.Value, j.message.Value) && string(r.Key) == j.Key && samePriority
}

// recentJob returns a confirmed job, usually one of the newest, or nil.
func (w *jobs) recentJob(rng *rand.Rand, fits func(*sentJob) bool) *sentJob {
	w.mu.Lock()
	defer w.mu.Unlock()
	skip := rng.IntN(OneOf(rng, 2, 10, 60))
	for i := len(w.sent) - 1 - skip; i >= 0; i-- {
		if j := w.sent[i]; j.Outcome == model.Done && fits(j) {
			return j
		}
	}
	return nil
}

// repeatID publishes a job again with its ID, from another producer, sometimes with another value.
func (w *jobs) repeatID(ctx context.Context, rng *rand.Rand, p *client.Producer) {
	j := w.recentJob(rng, func(j *sentJob) bool { return j.message.ID != "" })
	if j == nil {
		return
	}
	m, repeat := j.message, model.Repeat{OtherValue: rng.IntN(3) == 0}
	if repeat.OtherValue {
		m.Value = []byte("another value")
	}
	var ack client.Ack
	var err error
	repeat.Call, err = w.Call(func() (err error) {
		ack, err = p.Send(ctx, m)
		return err
	})
	w.Note("operator", "repeats job %d: %v, error %v", j.Number, ack, err)
	repeat.Duplicate = ack.Duplicate && ack.Job() == j.ack.Job()
	if conflict, is := errors.AsType[*client.IDConflictError](err); is {
		repeat.Outcome, repeat.Conflict, repeat.Cancelled = model.Done, true, conflict.First.Cancelled
		if repeat.Cancelled && !conflict.First.Scheduled() {
			w.Reach("repeat of a job that was cancelled in a queue")
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	j.Repeats = append(j.Repeats, repeat)
}
