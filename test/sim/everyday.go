package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

const everydayName = "everyday"

// The topics of the workload. The jobs of the first can continue in the second.
const (
	ordersTopic = "orders"
	mailsTopic  = "mails"
)

// Everyday returns the workload that runs a random program of ordinary actions, over months. It runs alone, on brokers
// and topics with their default settings.
func Everyday() workload.Kind {
	return workload.Kind{Name: everydayName, Percent: 8, New: func(e *workload.Env) workload.Workload { return &everyday{Env: e} }}
}

// favorLongPrograms keeps the seeds of the workload cheap: most of their time passes idly, which only a cluster pays for.
// A held upgrade is left out, because it postpones some of the promises.
func (r *run) favorLongPrograms() {
	r.Exclude("upgrade_hold")
	if !r.On("everyday.cluster", 20) {
		r.Exclude("nodes")
	}
}

// everyday is some services, their publisher and their operator. While nodes fail, the services only do their work. The
// program follows, one step at a time, and then all work is finished.
type everyday struct {
	*workload.Env
	cluster *simCluster

	// These belong to the goroutine that runs the phases.
	shop     *workload.Process // the publisher and operator
	producer *client.Producer
	topics   []*everydayTopic
	services []*service
	groups   []*everydayGroup
	kinds    []jobKind     // what the seed publishes besides plain jobs
	skipped  time.Duration // by the brokers' clocks
	absences int
	started  int // processes

	mu            sync.Mutex // guards what follows, and the histories of the services and readers
	history       model.Everyday
	jobs          []*everydayJob // by number
	repairedBelow int            // the handlers no longer fail the jobs with lower numbers
}

// everydayTopic is a topic, and a program that reads it from time to time.
type everydayTopic struct {
	name       string
	partitions uint32
	reader     *model.EverydayReader
}

func (w *everyday) useCluster(c *simCluster) { w.cluster = c }

// Start implements workload.Workload.
func (w *everyday) Start(ctx context.Context) (err error) {
	if w.shop, err = w.connect(ctx, "shop"); err != nil {
		return err
	}
	if w.producer, err = w.shop.NewProducer(); err != nil {
		return err
	}
	w.chooseKinds()
	for _, name := range []string{ordersTopic, mailsTopic} {
		if err := w.addTopic(ctx, name); err != nil {
			return err
		}
	}
	w.chooseServices()
	w.chooseGroups()
	for _, s := range w.services {
		if err := w.deploy(ctx, s); err != nil {
			return err
		}
	}
	for _, g := range w.groups {
		if err := w.startMember(ctx, g); err != nil {
			return err
		}
	}
	w.Repeat("sales", 500*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
		w.publish(workload.OneOf(rng, w.topics...), plainJob, workload.OneOf(rng, tenants...))
	})
	return nil
}

func (w *everyday) addTopic(ctx context.Context, name string) error {
	t := &everydayTopic{name: name, partitions: workload.Pick[uint32](w.Choices, "everyday."+name+".partitions", 30, 1, 2, 3)}
	t.reader = w.newReader(name, "the reader of "+name)
	t.reader.Began = w.Now()
	w.topics = append(w.topics, t)
	_, err := w.shop.EnsureTopic(ctx, name, client.TopicPartitions(int(t.partitions)))
	return err
}

// connect starts a process with a name of its own. It logs nothing, because the history has its failures.
func (w *everyday) connect(ctx context.Context, name string) (*workload.Process, error) {
	w.started++
	silent := slog.New(slog.NewTextHandler(io.Discard, nil)) // a client takes slog.DiscardHandler for no logger
	return w.Connect(ctx, fmt.Sprint(name, "-", w.started), client.Logger(silent))
}

// Drain implements workload.Workload.
func (w *everyday) Drain(ctx context.Context) error { return w.flush(ctx) }

// Check implements workload.Workload. Each step has its own time limit.
func (w *everyday) Check(context.Context) error {
	w.disrupted(0) // nodes have failed until now
	w.cluster.pass(6 * time.Second)
	if err := w.runProgram(); err != nil {
		return err
	}
	for _, step := range w.ending() {
		if err := w.take(step, w.Rand("everyday "+step.name)); err != nil {
			return err
		}
	}
	w.judge((*model.Everyday).Check)
	w.Reach("everyday program")
	return nil
}

// judge reports what some rules say about the history so far.
func (w *everyday) judge(rules func(*model.Everyday) model.Verdict) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.Report(rules(&w.history))
}

// record changes the history.
func (w *everyday) record(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change()
}

// disrupted records that leases may have ended early from a time until now.
func (w *everyday) disrupted(from time.Duration) {
	w.record(func() {
		w.history.Disruptions = append(w.history.Disruptions, model.Period{From: from, Until: w.Now()})
	})
}

// ending returns the steps after which nothing is left to do, so that the model can tell what was lost.
func (w *everyday) ending() (steps []everydayStep) {
	if w.On("everyday.full_disk", 20) {
		steps = append(steps, everydayStep{name: "full_disk", take: w.fillWithBacklog})
	}
	steps = append(steps, everydayStep{name: "finish", take: w.finish})
	if w.On("everyday.idle_growth", 50) {
		steps = append(steps, everydayStep{name: "idle_growth", take: w.growIdleTopic})
	}
	// The delayed jobs become due, and all space returns.
	return append(steps, everydayStep{name: "absence", take: w.beAbsent}, everydayStep{name: "finish", take: w.finish})
}

// finish repairs and starts all services, and redrives their dead letters until no work is left.
func (w *everyday) finish(ctx context.Context, _ *rand.Rand) error {
	if err := w.repairAll(ctx); err != nil {
		return err
	}
	err := workload.Eventually(ctx, func() error {
		if err := w.requireSettled(ctx); err != nil {
			return err
		}
		for _, s := range w.services {
			if redriven, err := w.redrive(ctx, s); err != nil || redriven > 0 {
				return errors.Join(err, fmt.Errorf("%v has got %d redriven jobs", s, redriven))
			}
		}
		return w.requireSettled(ctx)
	})
	if err != nil {
		return err
	}
	return w.catchUp(ctx)
}
