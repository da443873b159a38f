package workload

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// The topics of the schedules. The second refuses messages for over a minute, so that occurrences are missed.
const cronTopic, blockedTopic = "cron", "cron.blocked"

// cron sets, pauses and deletes recurring schedules, and reads their messages.
type cron struct {
	*Env
	operators *Operators
	topics    []string
	schedules []*recurring
	started   time.Duration

	mu     sync.Mutex               // guards what follows, and the history of each schedule
	number int                      // of the last definition
	seen   map[string]time.Duration // when the reader first got each message
}

// recurring is one schedule.
type recurring struct {
	model.Schedule
	topic  string
	policy client.CronMissed
}

func newCron(e *Env) Workload { return &cron{Env: e, seen: map[string]time.Duration{}} }

// Start implements Workload.
func (w *cron) Start(ctx context.Context) (err error) {
	if w.operators, err = w.StartOperators(ctx, "cron", protocol.UnknownCron, protocol.Fenced); err != nil {
		return err
	}
	w.topics = []string{cronTopic}
	if w.On("cron.outage", 15) {
		w.topics = append(w.topics, blockedTopic)
	}
	for _, topic := range w.topics {
		if err := w.startTopic(ctx, topic); err != nil {
			return err
		}
	}
	w.started = w.Now()
	for i := range Pick(w.Choices, "cron.changing", 85, 0, 1, 3) {
		s := w.addSchedule(cronTopic, fmt.Sprint("changing-", i), client.CronMissedAll)
		w.Repeat(s.Name, 900*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
			try := func(what string, r Request) (model.Call, error) { return w.operators.Try(ctx, rng, what, r) }
			_ = OneOf(rng, w.put, w.put, w.pause, w.resume, w.resume, w.remove, w.describe)(s, try) // the history has the outcome
		})
	}
	return nil
}

// startTopic creates a topic with a reader, and with a schedule of each policy that is never changed.
func (w *cron) startTopic(ctx context.Context, topic string) error {
	settings := w.TopicSettings(topic)
	settings.Maybe("partitions", 60, "2", "3")
	if topic == blockedTopic {
		settings.Set("destination", "yes")
	}
	if err := settings.CreateTopic(ctx, w.operators.Admin); err != nil {
		return err
	}
	NewTarget(w.operators.Admin, settings).Operate()
	for _, policy := range []client.CronMissed{client.CronMissedLatest, client.CronMissedAll, client.CronMissedSkip} {
		if err := w.put(w.addSchedule(topic, topic+"-"+policy.String(), policy), w.through(ctx, w.operators.Admin)); err != nil {
			return err
		}
	}
	w.Go(func(ctx context.Context) {
		for r, err := range w.operators.Admin.Read(ctx, topic, client.From(protocol.Start)) {
			if err == nil {
				w.firstSeen(r)
			}
		}
	})
	return nil
}

func (w *cron) addSchedule(topic, name string, policy client.CronMissed) *recurring {
	every := Pick(w.Choices, name+".every", 30, time.Second, 2*time.Second)
	s := &recurring{model.Schedule{Name: name, Every: every, Missed: policy.String(), Blocked: topic == blockedTopic}, topic, policy}
	s.Phase = w.Since(w.Time(every).Truncate(every)) // Truncate counts from a whole day before 1970
	w.schedules = append(w.schedules, s)
	return s
}

// sender makes a request for an operator.
type sender func(what string, r Request) (model.Call, error)

func (w *cron) through(ctx context.Context, p *Process) sender {
	return func(what string, r Request) (model.Call, error) {
		return w.operators.Do(ctx, p, patientTimeout, what, r)
	}
}

func (w *cron) put(s *recurring, send sender) error {
	w.mu.Lock()
	w.number++
	number := w.number
	w.mu.Unlock()
	definition := client.Cron{Topic: s.topic, Name: s.Name, Every: s.Every, Missed: s.policy, Value: []byte(strconv.Itoa(number))}
	call, err := send(fmt.Sprint("set ", s.Name, " to ", number), func(ctx context.Context, p *Process) (string, error) {
		_, err := p.PutCron(ctx, definition)
		return "done", err
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	s.Definition.Set(call, number)
	return err
}

func (w *cron) pause(s *recurring, send sender) error  { return w.setPaused(s, send, true) }
func (w *cron) resume(s *recurring, send sender) error { return w.setPaused(s, send, false) }

func (w *cron) setPaused(s *recurring, send sender, paused bool) error {
	verb, request := "resume ", (*client.Client).ResumeCron
	if paused {
		verb, request = "pause ", (*client.Client).PauseCron
	}
	call, err := send(verb+s.Name, func(ctx context.Context, p *Process) (string, error) {
		_, err := request(p.Client, ctx, s.topic, s.Name)
		return "done", err
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	s.Paused.Set(call, paused)
	return err
}

func (w *cron) remove(s *recurring, send sender) error {
	call, err := send("delete "+s.Name, func(ctx context.Context, p *Process) (string, error) {
		return "done", p.DeleteCron(ctx, s.topic, s.Name)
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	s.Definition.Set(call, 0)
	s.Paused.Set(call, false)
	return err
}

func (w *cron) describe(s *recurring, send sender) error {
	var info client.CronInfo
	call, err := send("describe "+s.Name, func(ctx context.Context, p *Process) (_ string, err error) {
		info, err = p.DescribeCron(ctx, s.topic, s.Name, 1)
		return fmt.Sprintf("definition %q, paused %v, problem %q", info.Value, info.Paused, info.Problem), unless(err, protocol.UnknownCron)
	})
	if err != nil {
		return err
	}
	number, _ := strconv.Atoi(string(info.Value)) // 0 if it does not exist
	look := w.operators.Look(call)
	w.mu.Lock()
	defer w.mu.Unlock()
	s.Definition.Saw(look, number)
	s.Paused.Saw(look, info.Paused)
	return nil
}

// firstSeen returns when a message was first read, which may be now.
func (w *cron) firstSeen(r *client.Record) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	address := fmt.Sprint(r.Topic, "/", r.Partition, "@", r.Offset)
	if _, known := w.seen[address]; !known {
		w.seen[address] = w.Now()
		w.Note("cron", "reads %s: %s for %s, definition %s", address, cronHeader(r, "name"), cronHeader(r, "time"), r.Value)
	}
	return w.seen[address]
}

func cronHeader(r *client.Record, name string) string {
	value, _ := r.Headers.Get("x-cron-" + name)
	return string(value)
}

// Drain implements Workload.
func (w *cron) Drain(ctx context.Context) error {
	if len(w.topics) > 1 {
		Sleep(ctx, w.started+68*time.Second-w.Now())
		err := Eventually(ctx, func() error {
			_, err := w.operators.Admin.CreateSubscription(ctx, blockedTopic, protocol.SubscriptionSpec{Name: "destination"}, true)
			return err
		})
		if err != nil {
			return err
		}
	}
	w.operators.Settle(ctx)
	return nil
}

// Check implements Workload.
func (w *cron) Check(ctx context.Context) error {
	until := w.Now()
	Sleep(ctx, 5*time.Second) // a blocked schedule tries again every second
	send := w.through(ctx, w.operators.Admin)
	for _, s := range w.schedules {
		if err := Eventually(ctx, func() error { return w.describe(s, send) }); err != nil {
			return err
		}
	}
	occurrences := map[string][]model.Occurrence{}
	for _, topic := range w.topics {
		if err := Eventually(ctx, func() error { return w.readOccurrences(ctx, topic, occurrences) }); err != nil {
			return err
		}
	}
	for _, s := range w.schedules {
		s.Occurrences, s.Until = occurrences[s.Name], until
		w.Report(s.Check(w.Conditions()))
		// The brokers may be left idle next.
		if err := Eventually(ctx, func() error { return unless(w.remove(s, send), protocol.UnknownCron) }); err != nil {
			return err
		}
	}
	return nil
}

// readOccurrences adds the messages of a topic's schedules, by their names.
func (w *cron) readOccurrences(ctx context.Context, topic string, into map[string][]model.Occurrence) error {
	found := map[string][]model.Occurrence{}
	err := w.operators.Admin.ReadAll(ctx, topic, func(r *client.Record) {
		// What cannot be parsed fails the model's check.
		scheduled, _ := time.Parse(time.RFC3339, cronHeader(r, "time"))
		skipped, _ := strconv.Atoi(cronHeader(r, "skipped"))
		number, _ := strconv.Atoi(string(r.Value))
		if skipped > 0 {
			w.Reach("skipped occurrences")
		}
		o := model.Occurrence{Time: w.Since(scheduled), Skipped: skipped, Definition: number, Stored: w.Since(r.Time()), Seen: w.firstSeen(r)}
		name := cronHeader(r, "name")
		found[name] = append(found[name], o)
	})
	maps.Copy(into, found)
	return err
}
