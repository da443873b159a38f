package workload

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// operatorPatience is how long an operator waits for an answer. It is short, so that requests are abandoned and arrive late.
const operatorPatience = 3 * time.Second

// Action is something that an operator does to a target. It also ends the name of its choice.
type Action string

// The actions. A workload makes Cancels and Redrives itself, because they name its jobs.
const (
	Changes        Action = "changes"
	MorePartitions Action = "more_partitions"
	SecondQueue    Action = "second_queue"
	FilterChanges  Action = "filter_changes"
	Pauses         Action = "pauses"
	Schemas        Action = "schemas"
	Purges         Action = "purges"
	Trims          Action = "trims"
	Compactions    Action = "compactions"
	Cancels        Action = "cancels"
	Redrives       Action = "redrives"
)

// otherQueue is the queue that SecondQueue creates and deletes.
const otherQueue = "bystander"

// actionEntry says how often an action happens.
type actionEntry struct {
	action  Action
	effect  effect
	percent int // of the seeds
	pause   time.Duration
	request func(*Target, context.Context, *rand.Rand) error
}

func actionCatalog() []actionEntry {
	return []actionEntry{
		{Changes, neutral, 35, 2 * time.Second, (*Target).changeAny},
		{MorePartitions, ordinary, 20, 5 * time.Second, (*Target).addPartition},
		{SecondQueue, ordinary, 30, 3 * time.Second, (*Target).toggleSecondQueue},
		{FilterChanges, ordinary, 12, 2 * time.Second, (*Target).changeFilter},
		{Pauses, ordinary, 15, 4 * time.Second, (*Target).pause},
		{Schemas, ordinary, 10, 4 * time.Second, (*Target).setSchema},
		{Purges, lossy, 10, 6 * time.Second, (*Target).purge},
		{Trims, lossy, 20, 5 * time.Second, (*Target).trim},
		{Compactions, lossy, 50, 2 * time.Second, (*Target).compact},
	}
}

// operate repeats a request of an operator, in the given percentage of seeds.
func (e *Env) operate(name string, percent int, pause time.Duration, step func(context.Context, *rand.Rand)) {
	if !e.On(name, percent) {
		return
	}
	e.Repeat(name, pause, func(ctx context.Context, rng *rand.Rand) {
		ctx, cancel := context.WithTimeout(ctx, operatorPatience)
		defer cancel()
		step(ctx, rng)
	})
}

// Operate lets the seed choose among the named actions, and those whose effect the target allows anyway.
func (t *Target) Operate(also ...Action) {
	for _, entry := range actionCatalog() {
		if entry.effect <= t.strongest || slices.Contains(also, entry.action) {
			t.repeat(entry)
		}
	}
}

// Undergoes reports whether the seed has chosen an action for the target.
func (t *Target) Undergoes(action Action) bool {
	return slices.ContainsFunc(actionCatalog(), func(entry actionEntry) bool {
		return entry.action == action && t.env.On(t.choiceOf(action), entry.percent)
	})
}

func (t *Target) choiceOf(action Action) string { return t.name + "." + string(action) }

func (t *Target) repeat(entry actionEntry) {
	action := entry.action
	t.env.operate(t.choiceOf(action), entry.percent, entry.pause, func(ctx context.Context, rng *rand.Rand) {
		// A client may see the effect before the answer arrives.
		t.mu.Lock()
		i := len(t.calls[action])
		t.calls[action] = append(t.calls[action], model.Call{Start: t.env.Now(), End: model.Never})
		t.mu.Unlock()

		call, err := t.env.Call(func() error { return entry.request(t, ctx, rng) })
		t.env.Note(t.admin.Name, "%s in %s %s since %.4f, error %v", action, t.topic.owner, t.queueName, call.Start.Seconds(), err)
		if err == nil {
			t.Acted(action)
		} else {
			call.Outcome = model.Unknown // partitions fail independently
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		t.calls[action][i] = call
	})
}

// Calls returns the requests of an action so far.
func (t *Target) Calls(action Action) []model.Call {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.calls[action])
}

func (t *Target) anyPartition(rng *rand.Rand) uint32 { return uint32(rng.IntN(t.Value("partitions"))) }

func (t *Target) addPartition(ctx context.Context, _ *rand.Rand) error {
	if t.env.StateBytes != 0 {
		return t.change(ctx, "partitions", t.env.valuesOf("partitions")[0])
	}
	return t.set(ctx, t.topic.spec("partitions"), t.Value("partitions")+1)
}

func (t *Target) toggleSecondQueue(ctx context.Context, rng *rand.Rand) error {
	if rng.IntN(4) == 0 {
		return t.admin.DeleteSubscription(ctx, t.topic.owner, otherQueue)
	}
	s := t.env.QueueSettings(otherQueue)
	s.Set("visibility", "2s")
	spec := protocol.SubscriptionSpec{Name: otherQueue, From: protocol.Start, Settings: s.List, DeadLetter: protocol.NoDeadLetter}
	_, err := t.admin.CreateSubscription(ctx, t.topic.owner, spec, true)
	return err
}

// pause pauses the queue for a moment. Only its loop and, after the load, Resume touch the fields for pauses.
func (t *Target) pause(ctx context.Context, rng *rand.Rand) error {
	if t.mayBePaused {
		return errors.New("an earlier request may still arrive")
	}
	paused := t.admin.PauseSubscription(ctx, t.topic.owner, t.queueName)
	period := model.Period{From: t.env.Now()}
	Sleep(ctx, Between(rng, 0, 2*time.Second))
	period.Until = t.env.Now()
	if paused == nil {
		t.pauses = append(t.pauses, period)
	}
	err := errors.Join(paused, t.admin.ResumeSubscription(ctx, t.topic.owner, t.queueName))
	t.mayBePaused = err != nil
	return err
}

// Resume ends a pause that a fault has left in force. It follows the load.
func (t *Target) Resume(ctx context.Context) error {
	if !t.mayBePaused {
		return nil
	}
	return Eventually(ctx, func() error { return t.admin.ResumeSubscription(ctx, t.topic.owner, t.queueName) })
}

// setSchema makes the topic validate its values, which must be JSON strings.
func (t *Target) setSchema(ctx context.Context, _ *rand.Rand) error {
	_, _, err := t.admin.SetSchema(ctx, t.topic.owner, []byte(`{"type": "string"}`), client.SchemaEnforce)
	return err
}

func (t *Target) purge(ctx context.Context, _ *rand.Rand) error {
	_, err := t.admin.PurgeSubscription(ctx, t.topic.owner, t.queueName)
	return err
}

func (t *Target) trim(ctx context.Context, rng *rand.Rand) error {
	_, err := t.admin.TrimTopic(ctx, t.topic.owner, t.anyPartition(rng), protocol.End, false)
	return err
}

func (t *Target) compact(ctx context.Context, rng *rand.Rand) error {
	_, err := t.admin.CompactTopic(ctx, t.topic.owner, t.anyPartition(rng))
	return err
}
