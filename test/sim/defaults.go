package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

const (
	defaultsName = "defaults"

	salesTopic    = "sales"
	billingQueue  = "billing"  // its worker rejects some jobs, and then stops
	shippingQueue = "shipping" // it has no worker until the end
	auditQueue    = "audit"    // an operator purges it
)

// Defaults returns the workload that names no setting and no option. It runs alone, on brokers with their default limits.
func Defaults() workload.Kind {
	return workload.Kind{Name: defaultsName, Percent: 8, New: func(e *workload.Env) workload.Workload { return &defaults{Env: e} }}
}

// chooseDefaults decides whether the seed uses only default settings, and returns the workloads that remain to choose from.
func (r *run) chooseDefaults(kinds []workload.Kind) []workload.Kind {
	var others []workload.Kind
	for _, kind := range kinds {
		if kind.Name != defaultsName && kind.Name != everydayName {
			others = append(others, kind)
			continue
		}
		if r.onlyDefaults = r.On(kind.Name, kind.Percent); !r.onlyDefaults {
			continue
		}
		if kind.Name == everydayName {
			r.favorLongPrograms()
		}
		return []workload.Kind{kind}
	}
	if len(others) == 0 { // they are turned off
		return kinds
	}
	return others
}

// defaults leaves unfinished jobs and dead letters alone for weeks, and then finishes them.
type defaults struct {
	*workload.Env
	cluster *simCluster
	shop    *workload.Process

	mu                sync.Mutex // guards what follows
	publishes         []model.Call
	billing, shipping model.DefaultQueue
}

func (w *defaults) useCluster(c *simCluster) { w.cluster = c }

// Start implements workload.Workload.
func (w *defaults) Start(ctx context.Context) (err error) {
	w.billing = model.DefaultQueue{Name: billingQueue, Finished: map[int][]model.Address{}, Redriven: true}
	w.shipping = model.DefaultQueue{Name: shippingQueue, Finished: map[int][]model.Address{}}
	if w.shop, err = w.Connect(ctx, "shop"); err != nil {
		return err
	}
	for _, name := range []string{billingQueue, shippingQueue, auditQueue} {
		if _, err := w.shop.CreateSubscription(ctx, salesTopic, protocol.SubscriptionSpec{Name: name}, true); err != nil {
			return err
		}
	}
	producer, err := w.shop.NewProducer()
	if err != nil {
		return err
	}
	w.Repeat("sales", 200*time.Millisecond, func(ctx context.Context, _ *rand.Rand) { w.publish(ctx, producer) })
	w.Repeat("audit purges", 3*time.Second, func(ctx context.Context, _ *rand.Rand) {
		purged, err := w.shop.PurgeSubscription(ctx, salesTopic, auditQueue)
		w.Note(w.shop.Name, "purges %d jobs of %s, error %v", purged, auditQueue, err)
	})
	w.work(w.shop, &w.billing, func(number int) bool { return number%5 == 0 })
	return nil
}

// publish is called by one goroutine.
func (w *defaults) publish(ctx context.Context, producer *client.Producer) {
	number := len(w.publishes)
	call, err := w.Call(func() error {
		_, err := producer.Send(ctx, client.Message{Topic: salesTopic, Value: []byte(strconv.Itoa(number))})
		return err
	})
	w.Note(w.shop.Name, "publishes job %d, error %v", number, err)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.publishes = append(w.publishes, call)
}

// work starts a worker that ends with its process. It makes dead letters of the jobs that it rejects.
func (w *defaults) work(p *workload.Process, history *model.DefaultQueue, rejects func(number int) bool) {
	handle := func(ctx context.Context, d *client.Delivery) error {
		number, err := strconv.Atoi(string(d.Value))
		if err != nil {
			return err
		}
		if rejects(number) {
			return d.Dead(ctx, "rejected")
		}
		w.Note(p.Name, "finishes job %d of %s at %v", number, history.Name, d)
		w.mu.Lock()
		defer w.mu.Unlock()
		history.Finished[number] = append(history.Finished[number], model.Address{Partition: d.Partition, Offset: d.Offset})
		return nil
	}
	w.Go(func(context.Context) {
		q, err := p.Queue(salesTopic, history.Name)
		if err == nil {
			err = q.Work(p.Alive, 2, handle)
		}
		w.Require(p.Alive.Err() != nil, "queue/worker", "the worker of %s gave up: %v", history.Name, err)
	})
}

// Drain implements workload.Workload. The work stays unfinished.
func (w *defaults) Drain(context.Context) error {
	w.shop.Kill()
	return nil
}

// Check implements workload.Workload.
func (w *defaults) Check(ctx context.Context) error {
	w.cluster.idle(2)
	if err := w.finish(ctx); err != nil {
		return err
	}
	w.mu.Lock()
	w.Report((&model.Defaults{Publishes: w.publishes, Queues: []*model.DefaultQueue{&w.billing, &w.shipping}}).Check())
	w.mu.Unlock()
	w.Reach("work finished after weeks")

	// The space comes back once the work is finished.
	w.cluster.idle(3)
	p, err := w.Connect(ctx, "inspector")
	if err != nil {
		return err
	}
	return workload.Eventually(ctx, func() error {
		return errors.Join(requireEmpty(ctx, p, salesTopic), requireEmpty(ctx, p, salesTopic+protocol.DeadLetterSuffix))
	})
}

// finish runs the workers and redrives the dead letters, until nothing is left.
func (w *defaults) finish(ctx context.Context) error {
	p, err := w.Connect(ctx, "latecomer")
	if err != nil {
		return err
	}
	defer p.Kill()
	billing, err := p.Queue(salesTopic, billingQueue)
	if err != nil {
		return err
	}
	for _, history := range []*model.DefaultQueue{&w.billing, &w.shipping} {
		w.work(p, history, func(int) bool { return false })
	}
	return workload.Eventually(ctx, func() error {
		// The letters come last, because a job whose attempts are used up becomes one.
		if err := errors.Join(w.requireSettled(ctx, p, &w.billing), w.requireSettled(ctx, p, &w.shipping)); err != nil {
			return err
		}
		stats, err := billing.Redrive(ctx, client.RedriveOptions{})
		w.Note(p.Name, "redrives %+v, error %v", stats, err)
		if err != nil {
			return err
		}
		if stats.Redriven > 0 {
			w.Reach("letter redriven after weeks")
			return errors.New("redriven jobs are waiting")
		}
		_, err = p.PurgeSubscription(ctx, salesTopic, auditQueue)
		return err
	})
}

// requireSettled records the counts of a queue, and returns an error while it has unfinished jobs.
func (w *defaults) requireSettled(ctx context.Context, p *workload.Process, history *model.DefaultQueue) error {
	info, err := p.DescribeSubscription(ctx, salesTopic, history.Name)
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	history.Expired = int(info.Counts.Expired)
	if c := info.Counts; c.Ready+c.Leased+c.Retrying > 0 {
		return fmt.Errorf("queue %s has %+v", history.Name, c)
	}
	return nil
}

// requireEmpty returns an error while a topic has messages.
func requireEmpty(ctx context.Context, p *workload.Process, topic string) error {
	info, err := p.DescribeTopic(ctx, topic)
	if errors.Is(err, protocol.UnknownTopic) { // the first dead letter creates its topic
		return nil
	}
	for _, part := range info.Partitions {
		if part.Start < part.End {
			return fmt.Errorf("%s keeps the offsets %d to %d of finished work, held by %+v", topic, part.Start, part.End, info.Holds)
		}
	}
	return err
}
