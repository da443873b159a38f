package consume

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/queues"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// queueOptions are the flags of consume that go with --queue.
type queueOptions struct {
	name      string
	workers   int64
	execLimit time.Duration
	snooze    time.Duration // 0 = exitTempFail fails the attempt
	result    bool
	settings  *verb.Settings
	match     verb.MatchFlag
	noAck     bool
	noCreate  bool
}

func (q *queueOptions) register(fs *flag.FlagSet) {
	fs.StringVar(&q.name, "queue", "", "work the topic's queue `QUEUE`")
	cli.CountVar(fs, &q.workers, "workers", 1, "run `N` commands at a time")
	cli.DurationVar(fs, &q.execLimit, "exec-limit", 0, "extend the lease of a running command for at most `DURATION`; 0 = no limit")
	cli.DurationVar(fs, &q.snooze, "snooze", 0, "exit code 75 puts the message back for `DURATION` without using an attempt")
	fs.BoolVar(&q.result, "result", false, "keep the command's standard output as the job's result (millrace jobs status)")
	q.settings = verb.NewSettings(protocol.QueueSettings)
	for _, id := range []protocol.SettingID{protocol.SettingVisibility, protocol.SettingMaxAttempts} {
		spec := id.Spec()
		q.settings.Flag(fs, spec, "for a new queue; default: ")
	}
	q.match.Register(fs)
	fs.BoolVar(&q.noAck, "no-ack", false, "print messages of an existing queue, and release them without acknowledging")
	fs.BoolVar(&q.noCreate, "no-create", false, "fail if the queue does not exist")
}

// mayCreate reports whether a missing queue is created. A look with --no-ack must not leave a queue behind, whose jobs
// would outlast the topic's retention.
func (q *queueOptions) mayCreate() bool { return !q.noCreate && !q.noAck }

// spec returns the queue to create if it is missing.
func (q *queueOptions) spec(o *consumeOptions, now time.Time) (s protocol.SubscriptionSpec, err error) {
	s = protocol.SubscriptionSpec{Name: q.name, From: protocol.Start, Match: q.match.String(), Settings: protocol.SubscriptionSettings(q.settings.List)}
	if o.from != "" {
		if s.From, err = protocol.ParsePosition(o.from, now); err != nil {
			return s, cli.Usagef("consume: --from: %w", err)
		}
		s.From = settingrules.NamedStart(s.From)
	}
	return s, nil
}

// options converts the flags to the options of the client's queue consumer.
func (q *queueOptions) options(o *consumeOptions, now time.Time) (opts []client.QueueOption, err error) {
	spec, err := q.spec(o, now)
	if err != nil {
		return nil, err
	}
	if settingrules.NamesStart(&spec) {
		opts = append(opts, client.BeginAt(spec.From))
	}
	// Without --exec-limit, leases are extended for as long as a job takes.
	opts = append(opts, client.AutoExtend(cmp.Or(q.execLimit, math.MaxInt64)))
	if o.exec != "" {
		opts = append(opts, client.DrainTimeout(cmp.Or(o.drain, cli.Forever)))
		opts = append(opts, client.CancelGrace(cli.Forever)) // a cancelled command is killed, and keeps its job until then
	}
	for _, s := range spec.Settings {
		switch s.ID {
		case protocol.SettingVisibility:
			opts = append(opts, client.Visibility(time.Duration(s.Value)*time.Millisecond))
		case protocol.SettingMaxAttempts:
			opts = append(opts, client.MaxAttempts(int(s.Value)))
		}
	}
	if spec.Match != "" {
		if err := spec.Check(); err != nil {
			return nil, cli.WithCode(cli.ExitUsage, err)
		}
		opts = append(opts, client.Match(spec.Match))
	}
	if o.partition.Given {
		opts = append(opts, client.QueuePartition(o.partition.Number))
	}
	if !q.mayCreate() {
		opts = append(opts, client.NoCreate())
	}
	return opts, nil
}

const (
	// maxKept is how many messages --no-ack holds until the end: what the broker leases to a
	// consumer by default.
	maxKept = 1000
	// prefetch is how many messages are fetched ahead of printing.
	prefetch = 256
	// prefetchBytes limits them further in a topic that allows larger messages than the default.
	prefetchBytes = 32 << 20
)

// prefetchFor returns how many messages of a topic with these settings are fetched ahead of printing.
func prefetchFor(topic protocol.TopicSettings) int64 {
	largest, _ := topic.Get(protocol.SettingMaxMessageBytes)
	if largest <= protocol.SettingMaxMessageBytes.Spec().Default {
		return prefetch
	}
	return int64(max(1, prefetchBytes/largest))
}

// consumeQueue is consume with --queue. It creates the queue if necessary, and then prints its messages or runs --exec
// for each.
func consumeQueue(ctx context.Context, c *cli.Call, o *consumeOptions) error {
	opts, err := o.queue.options(o, c.Now())
	if err != nil {
		return err
	}
	w := worker{c: c, o: o, maxMessages: o.maxMessages}
	if o.exec == "" {
		if w.out, err = newRecordPrinter(c, o); err != nil {
			return err
		}
	}
	return o.connect(ctx, c, func(cl *client.Client, l *verb.Link) error {
		w.link, w.client, w.state = l, cl, &partitionCheck{c: c, o: o, client: cl}
		prefetch := 0
		err := w.ensureQueue(ctx)
		if err == nil {
			prefetch, err = w.window(ctx)
		}
		if err != nil || prefetch == 0 {
			w.state.refresh(ctx)
			return w.state.finalError(w.advise(err), 0)
		}
		// The command reports failures itself, so Work must not log them.
		quiet := client.WithQueueHooks(client.QueueHooks{Failed: func(*client.Delivery, error, protocol.SettleVerb) {}})
		q, err := cl.Queue(c.Args[0], o.queue.name, append(opts, client.Prefetch(prefetch), quiet)...)
		if err != nil {
			return err
		}
		if o.exec != "" {
			return w.advise(w.execute(ctx, q))
		}
		if !o.queue.noAck {
			w.pipe = openPipe(c.Stdout)
		}
		// Postpone SIGPIPE until the messages that were not printed have been given back.
		resume := deferSIGPIPE(c.Stdout)
		err = errors.Join(w.print(ctx, q), w.out.flush())
		resume(err)
		return w.advise(err)
	})
}

// ensureQueue creates a missing queue and its topic, and reports that, so that a misspelled name is noticed. It also
// reports a paused queue, which would otherwise look empty.
func (w *worker) ensureQueue(ctx context.Context) error {
	topic, group := w.c.Args[0], w.o.queue.name
	info, err := w.client.DescribeSubscription(ctx, topic, group)
	if err == nil {
		w.remember(info)
	}
	if err == nil && info.Spec.Settings.Paused() {
		w.c.Notice("queue %s is paused and delivers nothing until: millrace queues resume %s %s", group, topic, display.ShellWord(group))
	}
	topicMissing := errors.Is(err, protocol.UnknownTopic)
	// Create the queue only if it or its topic is missing. The consumer reports any other error.
	if !w.o.queue.mayCreate() || !topicMissing && !errors.Is(err, protocol.UnknownSubscription) {
		return nil
	}
	spec, err := w.o.queue.spec(w.o, w.c.Now())
	if err == nil {
		info, err = w.client.CreateSubscription(ctx, topic, spec, true)
	}
	if err != nil {
		return err
	}
	w.remember(info)
	if topicMissing {
		w.c.Notice("created topic %s", topic)
	}
	if notice := settingrules.SuccessorNotice(topic, &spec, &info.Spec); notice != "" {
		w.c.Notice("%s", notice)
		return nil
	}
	from := "the start"
	if w.o.from != "" {
		from = w.o.from
	}
	w.c.Notice("created queue %s, from %s", group, from)
	return nil
}

// window returns how many messages the worker may have leased at once, or 0 if there is nothing to do. With --no-ack,
// it also limits the run to the messages that are ready now, because the worker would otherwise receive the released
// ones again.
func (w *worker) window(ctx context.Context) (int, error) {
	if !w.o.queue.noAck {
		window := w.o.queue.workers
		if w.o.exec == "" {
			topic, _ := w.client.DescribeTopic(ctx, w.c.Args[0]) // the consumer reports an error that matters
			window = prefetchFor(topic.Settings)
		}
		if w.maxMessages > 0 {
			window = min(window, w.maxMessages)
		}
		return int(window), nil
	}
	info, err := w.describeExamined(ctx)
	if err != nil {
		return 0, err
	}
	ready := min(info.Counts.Ready, maxKept)
	if w.maxMessages == 0 || w.maxMessages > int64(ready) {
		w.maxMessages = int64(ready)
	}
	return int(w.maxMessages), nil
}

// filterPollInterval is the polling interval of --no-ack while a filter examines a backlog.
const filterPollInterval = 50 * time.Millisecond

// describeExamined describes the queue for --no-ack. A queue with a filter counts a message as ready only once the
// filter has examined it. So this waits until the filter has found enough messages, or has examined all that exist now.
func (w *worker) describeExamined(ctx context.Context) (protocol.SubscriptionInfo, error) {
	topic, group := w.c.Args[0], w.o.queue.name
	wantReady := uint64(min(cmp.Or(w.maxMessages, maxKept), maxKept))
	// Counts.Accepted counts every message that the filter has examined, whether it matched or not. acceptedWhenDone
	// is its value once all messages that exist now are examined. The first iteration sets it.
	acceptedWhenDone := uint64(math.MaxUint64)
	for {
		info, err := w.client.DescribeSubscription(ctx, topic, group)
		// Stop if the queue has no filter, has enough ready messages, or has examined all that it had to.
		if err != nil || info.Spec.Match == "" || info.Counts.Ready >= wantReady || info.Counts.Accepted >= acceptedWhenDone {
			return info, err
		}
		var queueActivity activity.Queue
		if err := raw.Of(w.client).Ask(ctx, protocol.OpSubscriptionActivity, topic, &protocol.SubscriptionName{Name: group}, &queueActivity); err != nil {
			return info, err
		}
		// Describe the queue again, so that the counts include what the filter has examined between the two requests.
		if info, err = w.client.DescribeSubscription(ctx, topic, group); err != nil || queueActivity.Unexamined == 0 {
			return info, err
		}
		// min keeps messages that are published during the wait from extending it.
		acceptedWhenDone = min(acceptedWhenDone, info.Counts.Accepted+queueActivity.Unexamined)
		if err := concurrent.Sleep(ctx, filterPollInterval); err != nil {
			return info, err
		}
	}
}

// worker is one run of consume with --queue.
type worker struct {
	// immutable
	c           *cli.Call
	o           *consumeOptions
	maxMessages int64 // messages; 0 = no limit
	client      *client.Client
	link        *verb.Link
	state       *partitionCheck
	out         recordPrinter
	pipe        *pipe // that out writes to; nil = none

	config atomic.Pointer[queue.Config] // the last known settings of the queue, or nil

	// owned by print
	kept    []*client.Delivery // of --no-ack
	damages int

	// guarded by mu: callbacks run on a goroutine of the consumer
	mu     sync.Mutex
	failed error // of the first settle that failed
}

// print prints messages and acks them until it has -n, the queue is idle, or the user interrupts. Messages that it has
// leased but not acked are released at the end.
func (w *worker) print(parent context.Context, q *client.Queue) error {
	ctx, silence, cancel := w.o.startIdleTimer(parent, w.c, w.state)
	defer cancel()
	ctx, stopDeliveries := context.WithCancel(ctx)
	defer stopDeliveries()
	var failed error
	// stopping is set after the last message or a failure. The loop continues until Deliveries yields an error, because
	// messages can be released only inside it.
	printed, stopping := int64(0), false
	for d, err := range q.Deliveries(ctx) {
		silence.stop()
		damage, damaged := errors.AsType[*client.CorruptError](err)
		switch {
		case damaged && w.o.skipCorrupt:
			w.damages++
			w.c.Alert("skipped: %v", damage)
			silence.reset()
			continue
		case err != nil && !stopping:
			failed = err
		case err == nil && stopping:
			// This message was delivered before the stop took effect, so it is kept to be released.
			w.kept = append(w.kept, d)
			continue
		case err == nil:
			if failed = w.printAndAck(parent, d); failed == nil {
				printed++
			}
		}
		if err != nil { // the loop is stopping
			failed = errors.Join(failed, w.releaseKept(parent))
			break
		}
		if stopping = failed != nil || printed == w.maxMessages; stopping {
			stopDeliveries() // stop deliveries, including those of released messages
		} else {
			silence.reset()
		}
	}
	w.mu.Lock()
	ackErr := w.failed
	w.mu.Unlock()
	if err := w.state.finalError(w.exitError(ctx, parent, silence.timeout, failed, printed), printed); err != nil {
		return errors.Join(err, ackErr)
	}
	if ackErr != nil {
		return fmt.Errorf("printed %s, but not all could be acknowledged, and those will be delivered again: %w", cli.Plural(int(printed), "message"), ackErr)
	}
	if w.damages > 0 {
		return cli.WithCode(cli.ExitDamage, fmt.Errorf("%s skipped", cli.Plural(w.damages, "damaged range")))
	}
	return nil
}

// printAndAck prints a message, and acks it without waiting for the answer. With --no-ack, if printing fails, or if the
// program behind a pipe does not read the message, it keeps the message for releaseKept.
func (w *worker) printAndAck(stop context.Context, d *client.Delivery) error {
	switch out := w.out.(type) {
	case *jsonRecords:
		out.attempt = d.Attempt
	case *textRecords:
		out.attempt = d.Attempt
	}
	err := w.out.print(&d.Record)
	if err == nil {
		err = w.out.flush() // write the output before acking it
	}
	if err == nil {
		err = w.pipe.awaitRead(stop)
	}
	if err != nil || w.o.queue.noAck {
		w.kept = append(w.kept, d)
		return err
	}
	return d.AckAsync(func(err error) {
		w.mu.Lock()
		defer w.mu.Unlock()
		// The broker answers a repeated ack with LEASE_LOST if the first took effect. But if the consumer gave up, that
		// code only means that the lease ran out meanwhile.
		gaveUp := errors.Is(err, client.ErrClosed)
		mayBeSettled := errors.Is(err, protocol.UnknownOutcome) && errors.Is(err, protocol.LeaseLost) && !gaveUp
		if err != nil && w.failed == nil && !mayBeSettled {
			w.failed = err
		}
	})
}

// releaseKept gives the messages in w.kept back to the queue, also after an interrupt.
func (w *worker) releaseKept(parent context.Context) error {
	ctx, cancel := w.c.Deadline(context.WithoutCancel(parent))
	defer cancel()
	return queues.ReleaseAll(ctx, w.kept)
}

// exitError turns the end of the loop into the command's error and exit code, or nil for a requested stop. failed is
// the loop's error, and done its number of messages. The cause of ctx says whether the idle timer ended the loop, and
// parent ends at an interrupt.
func (w *worker) exitError(ctx, parent context.Context, timeout time.Duration, failed error, done int64) error {
	cause, throttled := context.Cause(ctx), w.link.Throttled()
	switch {
	case errors.Is(cause, errIdle) && w.link.NoQuorum():
		return errIdleWithoutQuorum
	case errors.Is(cause, errIdle) && done == 0 && throttled != nil:
		// The broker was throttling the consumer, so the queue may not be empty.
		return cli.WithCode(cli.ExitTimeout, fmt.Errorf("%w: %w", errIdle, throttled))
	case failed != nil && disconnected(ctx, w.client, w.link):
		return cli.WithCode(cli.ExitUnreachable, fmt.Errorf("no broker at %s: the connection was lost and not restored within %s; %s before that",
			w.c.Addr, timeout, cli.Plural(int(done), "message")))
	case errors.Is(cause, errIdle) && errors.Is(failed, context.Canceled) && done < w.o.maxMessages:
		return cli.WithCode(cli.ExitTimeout, fmt.Errorf("%w: %s after %s of %d", errIdle, timeout, cli.Plural(int(done), "message"), w.o.maxMessages))
	case failed == nil, errors.Is(cause, errIdle) && errors.Is(failed, context.Canceled):
		return nil
	case errors.Is(cause, errSilence):
		return cli.WithCode(cli.ExitTimeout, fmt.Errorf("%w: %s of silence after %s", errSilence, timeout, cli.Plural(int(done), "message")))
	case parent.Err() != nil && w.o.maxMessages == 0:
		return nil // the normal way to stop a worker
	case parent.Err() != nil:
		return fmt.Errorf("interrupted after %s", cli.Plural(int(done), "message"))
	}
	return failed
}

// advise adds to an error about the worker's queue, such as that it does not exist, a hint on what to do.
func (w *worker) advise(err error) error {
	return verb.AdviseSubscription(w.c.Args[0], w.o.queue.name, err)
}
