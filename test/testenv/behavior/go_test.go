package behavior

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestBehaviorInGo(t *testing.T) {
	producing := func(name string, send func(context.Context, *client.Client, *client.Producer, client.Message) error) Route {
		return Route{Name: name, Send: func(ctx context.Context, e Endpoint, key, value string) error {
			return withProducer(ctx, e, func(c *client.Client, p *client.Producer) error {
				return send(ctx, c, p, client.Message{Topic: Topic, Key: []byte(key), Value: []byte(value)})
			})
		}}
	}
	Run(t, Interface{Column: "Go", Driver: goDriver{}, Status: statusInGo, Ask: askInGo, Declare: declareInGo, Handlers: true, Flows: true, Routes: []Route{
		producing("Async", func(_ context.Context, _ *client.Client, p *client.Producer, m client.Message) error {
			return p.Async(m, nil)
		}),
		producing("AsyncBatch", func(_ context.Context, _ *client.Client, p *client.Producer, m client.Message) error {
			var b client.Batch
			return errors.Join(b.Add(m.Key, m.Value), p.AsyncBatch(Topic, 0, &b, nil))
		}),
		producing("SendAtomic", func(ctx context.Context, _ *client.Client, p *client.Producer, m client.Message) error {
			return p.SendAtomic(ctx, m)
		}),
		producing("PutCron", func(ctx context.Context, c *client.Client, _ *client.Producer, m client.Message) error {
			_, err := c.PutCron(ctx, client.Cron{Topic: Topic, Name: string(m.Key), Every: time.Second, Key: m.Key, Value: m.Value})
			return err
		}),
	}})
}

type goDriver struct{}

func withClient(ctx context.Context, e Endpoint, use func(*client.Client) error) error {
	open := func() (*client.Client, error) {
		return client.Open(ctx, strings.Join(e.Addrs, ","), client.Dialer(e.Dial))
	}
	return Use(e, "client", open, (*client.Client).Close, use)
}

func withProducer(ctx context.Context, e Endpoint, use func(*client.Client, *client.Producer) error) error {
	return withClient(ctx, e, func(c *client.Client) error {
		open := func() (*client.Producer, error) { return c.NewProducer(client.DeliveryTimeout(5 * time.Second)) }
		end := func(p *client.Producer) error { return p.Close(context.WithoutCancel(ctx)) }
		return Use(e, "producer", open, end, func(p *client.Producer) error { return use(c, p) })
	})
}

func recordOf(r *client.Record) Record {
	return Record{Partition: r.Partition, Offset: r.Offset, Key: string(r.Key), Value: string(r.Value)}
}

func messageInGo(m Message) client.Message {
	message := client.Message{Topic: Topic, Value: []byte(m.Value), Lane: m.Lane, Delay: m.Delay, TTL: m.TTL, ID: m.ID}.WithMaxAttempts(m.MaxAttempts)
	if m.Key != "" {
		message.Key = []byte(m.Key)
	}
	if m.Timeout > 0 {
		message.SetHeader(client.TimeoutHeader, fmt.Append(nil, m.Timeout.Milliseconds()))
	}
	if m.Header != "" {
		message.SetHeader(HeaderName, []byte(m.Header))
	}
	return message
}

func (goDriver) Publish(ctx context.Context, e Endpoint, m Message) (r Receipt, err error) {
	err = withProducer(ctx, e, func(_ *client.Client, p *client.Producer) error {
		ack, err := p.Send(ctx, messageInGo(m))
		r = Receipt{Partition: ack.Partition, Offset: ack.Offset, Ticket: ack.Ticket, Duplicate: ack.Duplicate}
		return err
	})
	return r, err
}

func (goDriver) Work(ctx context.Context, e Endpoint, w Worker) error {
	options := []client.QueueOption{client.DrainTimeout(w.Drain)}
	if w.Match == "" {
		options = append(options, client.NoCreate())
	} else {
		options = append(options, client.Match(w.Match))
	}
	if w.Timeout > 0 || w.Abandons {
		options = append(options, client.HandlerTimeout(cmp.Or(w.Timeout, 24*time.Hour)))
	}
	if w.NoExtend {
		options = append(options, client.AutoExtend(0))
	}
	return withClient(context.WithoutCancel(ctx), e, func(c *client.Client) error {
		q, err := c.Queue(Topic, w.Queue, options...)
		if err != nil {
			return err
		}
		handle := func(job context.Context, d *client.Delivery) error {
			parts, err := partsInGo(job, d)
			if err != nil {
				return err
			}
			step := w.Start(Job{Record: recordOf(&d.Record), Attempt: d.Attempt, Parts: parts})
			if step.Progress != "" {
				d.Progress(step.Progress)
			}
			if step.Lease > 0 {
				if err := d.Extend(job, step.Lease); err != nil {
					return err
				}
			}
			if step.Until != nil {
				<-step.Until
				return job.Err()
			}
			done := time.After(step.Takes)
			select {
			case <-done:
			case <-step.Finish:
			case <-job.Done():
				if !errors.Is(context.Cause(job), protocol.LeaseLost) {
					return job.Err()
				}
				select {
				case <-done:
				case <-step.Finish:
				case <-ctx.Done():
				}
			}
			switch {
			case step.Then != nil:
				next := messagesOf(step.Then...)
				for i := range next {
					next[i].Topic = step.ThenIn
				}
				return d.Then(job, next...)
			case step.Batch != nil:
				return d.Batch(job, messagesOf(step.Batch.Parts...), messagesOf(step.Batch.Callback)[0].AllowingFailedParts())
			case (w.Results || step.Returns != "") && step.Result == Ack:
				return d.AckWithResult(job, cmp.Or(step.Returns, ResultText))
			}
			failure := errors.New(Reason)
			if step.Result == FailWithCause {
				return fmt.Errorf("wrapped: %w", failure)
			}
			if step.RetryIn > 0 {
				return client.RetryIn(step.RetryIn, failure)
			}
			return map[Result]error{Fail: failure, Dead: client.Dead(failure), Release: client.Release(failure), Snooze: client.Snooze(w.Snooze, failure)}[step.Result]
		}
		if w.SetSize > 0 {
			err = q.WorkMany(ctx, client.SetOptions{Size: w.SetSize, Wait: w.SetWait, Concurrency: w.Slots}, setHandlerInGo(w))
		} else {
			err = q.Work(ctx, w.Slots, handle)
		}
		if _, cutShort := errors.AsType[*client.UnfinishedError](err); cutShort {
			return nil
		}
		return err
	})
}

// setHandlerInGo settles the jobs whose steps are not plain acks, and leaves the others to its result.
func setHandlerInGo(w Worker) client.SetHandler {
	return func(ctx context.Context, set []*client.Delivery) error {
		var steps []Step
		var takes time.Duration
		for _, d := range set {
			step := w.Start(Job{Record: recordOf(&d.Record), Attempt: d.Attempt, SetSize: len(set)})
			steps = append(steps, step)
			takes = max(takes, step.Takes)
		}
		if until := steps[0].Until; until != nil {
			<-until
			return ctx.Err()
		}
		select {
		case <-time.After(takes):
		case <-ctx.Done():
			return ctx.Err()
		}
		if slices.ContainsFunc(steps, func(step Step) bool { return step.Result == FailSet }) {
			return errors.New(Reason)
		}
		var errs []error
		for i, d := range set {
			switch step := steps[i]; {
			case step.Then != nil:
				errs = append(errs, d.Then(d.Context(), messagesOf(step.Then...)...))
			case step.Returns != "":
				errs = append(errs, d.AckWithResult(d.Context(), step.Returns))
			case step.Result == Fail:
				errs = append(errs, d.Nack(d.Context(), Reason))
			case step.Result == Dead:
				errs = append(errs, d.Dead(d.Context(), Reason))
			}
		}
		return errors.Join(errs...)
	}
}

func messagesOf(values ...string) (list []client.Message) {
	for _, v := range values {
		list = append(list, client.Message{Value: []byte(v)})
	}
	return list
}

func partsInGo(ctx context.Context, d *client.Delivery) (parts []Part, err error) {
	if _, isCallback := d.Headers.Get(client.HeaderParts); !isCallback {
		return nil, nil
	}
	for part, err := range d.Parts(ctx) {
		if err != nil {
			return nil, err
		}
		parts = append(parts, Part{part.State.String(), part.Result})
	}
	return parts, nil
}

func (goDriver) Follow(ctx context.Context, e Endpoint, deliver func(Record)) error {
	return withClient(ctx, e, func(c *client.Client) error {
		for r, err := range c.Read(ctx, Topic, client.From(protocol.Start)) {
			if ctx.Err() != nil {
				break
			}
			if err != nil {
				return err
			}
			deliver(recordOf(r))
		}
		return nil
	})
}

func (goDriver) Resume(ctx context.Context, e Endpoint, _ string, n int) (records []Record, _ string, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	err = withClient(ctx, e, func(c *client.Client) error {
		g, err := c.JoinGroup("g", []string{Topic}, client.InitialPosition(protocol.Start))
		if err != nil {
			return err
		}
		for b, err := range g.Batches(ctx) {
			if err != nil {
				return err
			}
			for r := range b.Records() {
				if records = append(records, recordOf(r)); len(records) == n {
					return b.CommitAt(ctx, r.Offset+1)
				}
			}
		}
		return nil
	})
	return records, "", err
}

func (goDriver) Cancel(ctx context.Context, e Endpoint, r Receipt, freeID bool) (done bool, err error) {
	err = withClient(ctx, e, func(c *client.Client) (err error) {
		cancel := c.CancelScheduled
		if freeID {
			cancel = c.CancelAndFreeID
		}
		done, err = cancel(ctx, Topic, r.Partition, r.Ticket)
		return err
	})
	return done, err
}

func (goDriver) Purge(ctx context.Context, e Endpoint, queue string) (n uint64, err error) {
	err = withClient(ctx, e, func(c *client.Client) (err error) {
		n, err = c.PurgeSubscription(ctx, Topic, queue)
		return err
	})
	return n, err
}

func (goDriver) Redrive(ctx context.Context, e Endpoint, onlyFailed bool) error {
	return withClient(ctx, e, func(c *client.Client) error {
		_, err := c.Redrive(ctx, Topic+protocol.DeadLetterSuffix, client.RedriveOptions{OnlyFailed: onlyFailed})
		return err
	})
}

func statusInGo(ctx context.Context, e Endpoint, l Lookup) (Status, error) {
	job := client.Ack{Topic: Topic, Partition: l.Partition, Offset: l.Offset, Ticket: l.Ticket}.Job()
	if l.ID != "" {
		job = client.JobWithID(l.ID)
	}
	if l.Follow {
		job = job.Follow()
	}
	var s client.JobStatus
	err := withClient(ctx, e, func(c *client.Client) error {
		q, err := c.Queue(Topic, l.Queue)
		if err != nil {
			return err
		}
		if l.Cancel {
			s, err = q.Cancel(ctx, job)
			return err
		}
		if l.Wait == 0 {
			s, err = q.Status(ctx, job)
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, l.Wait)
		defer cancel()
		if s, err = q.Wait(ctx, job); errors.Is(err, context.DeadlineExceeded) {
			return nil
		}
		return err
	})
	return Status{s.State.String(), s.Ended(), s.Filtered, s.Attempts, s.Error, s.Result, s.NextAttempt, s.Progress}, err
}

func declareInGo(ctx context.Context, e Endpoint, d Declaration) error {
	options := []client.QueueOption{client.MaxAttempts(d.MaxAttempts), client.Revision(d.Revision)}
	if d.Complete {
		options = append(options, client.Complete())
	}
	return withClient(ctx, e, func(c *client.Client) error {
		q, err := c.Queue(Topic, "q", options...)
		if err == nil {
			_, err = q.Ensure(ctx)
		}
		return err
	})
}

func askInGo(ctx context.Context, e Endpoint, question Question) (answer string, err error) {
	err = withClient(ctx, e, func(c *client.Client) error {
		q, err := c.Queue(Topic, "q")
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, question.Timeout)
		defer cancel()
		encoded, err := q.Ask(ctx, messageInGo(Message{Key: question.Key, Value: question.Value, MaxAttempts: question.MaxAttempts}))
		answer = string(encoded)
		return err
	})
	return answer, err
}
