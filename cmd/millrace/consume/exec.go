package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// exitData is EX_DATAERR of sysexits, with which an --exec command rejects a message permanently. 0 means success, and
// any other code, such as EX_TEMPFAIL, causes a retry.
const exitData = 65

// exitTempFail is EX_TEMPFAIL, which snoozes a message if --snooze is given.
const exitTempFail = 75

// limitPause is the time between the tries of a settlement that a limit refuses.
const limitPause = 500 * time.Millisecond

// executor is one run of consume --exec.
type executor struct {
	// immutable
	w       *worker
	runner  *jobRunner
	stop    context.Context         // ends at the first signal
	abort   context.Context         // ends at the second
	cancel  context.CancelCauseFunc // ends the run
	silence *idleTimer
	slots   chan struct{} // capacity -n: messages that run or are done; nil = no limit
	stdout  io.Writer     // of the commands
	rows    *cli.RowPrinter

	// guarded by mu
	mu      sync.Mutex
	running int
	acked   int64
	dead    int64
	retried int64
	snoozed int64
	cut     int // jobs that a stop cut short
}

// execute runs the command for each message, on --workers goroutines, until -n messages are done, the queue is idle, or
// the user interrupts. It then prints the totals.
func (w *worker) execute(parent context.Context, q *client.Queue) error {
	ctx, silence, stop := w.o.startIdleTimer(parent, w.c, w.state)
	defer stop()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	abort, ignore := w.c.Abortable(parent) // the first signal lets the commands finish, and the second ends them
	defer ignore()
	// Set up the executor and its output. With -n, x.slots limits the number of jobs that start.
	x := &executor{w: w, stop: parent, abort: abort, cancel: cancel, silence: silence, stdout: w.c.Stdout}
	if w.maxMessages > 0 {
		x.slots = make(chan struct{}, w.maxMessages)
	}
	if w.c.Output == cli.OutputJSON || w.c.Output == cli.OutputCSV {
		x.stdout = w.c.Stderr // the commands' output must not mix with the rows
		x.rows = w.c.Rows("topic", "partition", "offset", "attempt", "exit", "outcome", "ms", "reason")
	}
	var err error
	if x.runner, err = newJobRunner(w.c, w.o.exec, x.stdout, abort.Done()); err != nil {
		return fmt.Errorf("%w: %w", errFailed, err)
	}
	x.runner.KeepOutput = w.o.queue.result
	defer context.AfterFunc(parent, x.announceWait)()
	err = q.Work(ctx, int(w.o.queue.workers), func(hctx context.Context, d *client.Delivery) error {
		return x.handle(ctx, hctx, d)
	})
	err = errors.Join(err, x.runner.Close())
	// Print the totals, and choose the command's result.
	done := x.acked + x.dead
	w.c.Notice("%s acked, %d dead, %s", cli.Plural(int(x.acked), "message"), x.dead, cli.Plural(int(x.retried), "failed attempt"))
	if x.snoozed > 0 {
		w.c.Notice("snoozed %s", cli.Plural(int(x.snoozed), "time"))
	}
	if x.rows != nil {
		err = errors.Join(err, x.rows.Flush())
	}
	if cause := context.Cause(ctx); errors.Is(cause, errFailed) {
		return errors.Join(cause, err)
	}
	if x.cut > 0 { // jobs whose commands failed because of the stop
		return cli.WithCode(cli.ExitCutShort, errors.Join(fmt.Errorf("the stop cut %s short", cli.Plural(x.cut, "job")), err))
	}
	if err == nil && (w.maxMessages == 0 || done < w.maxMessages) {
		err = w.exitError(ctx, parent, silence.timeout, ctx.Err(), done)
	}
	return w.state.finalError(err, done)
}

// announceWait tells the user that the interrupted run is still finishing.
func (x *executor) announceWait() {
	x.mu.Lock()
	n := x.running
	x.mu.Unlock()
	if n > 0 {
		x.w.c.Notice("waiting for %s; press Ctrl-C again to abort", cli.Plural(n, "command"))
	}
}

// errFailed is the cancellation cause for a failure that no message caused.
var errFailed = errors.New("consume --exec")

// handle runs the command for a message and settles the message by the exit code. A failure that is not the job's
// fault, such as a command that cannot start or a stop of the worker, releases the message without using an attempt.
//
// run is the context of the whole run. ctx is that of the message, and ends when the lease is lost or the drain times
// out.
func (x *executor) handle(run, ctx context.Context, d *client.Delivery) error {
	if x.slots != nil { // with -n, start no more jobs than can still count
		select {
		case x.slots <- struct{}{}:
		case <-run.Done():
			return client.Release(run.Err())
		}
	}
	// Run the command.
	x.begin()
	defer x.end()
	w := x.w
	began := w.c.Now()
	command, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(x.abort, func() { cancel(context.Cause(x.abort)) })()
	result, err := x.runner.Run(command, &d.Record, "MILLRACE_GROUP="+w.o.queue.name, fmt.Sprintf("MILLRACE_ATTEMPT=%d", d.Attempt))
	took, exit, reason := w.c.Now().Sub(began), result.Exit, result.Reason
	failed := err != nil || exit != 0 && exit != exitData
	notStarted, mayStartLater := errors.AsType[*startError](err)
	// First handle the cases in which the command did not run or was interrupted.
	switch cause := context.Cause(command); {
	case errors.Is(cause, protocol.LeaseLost):
		x.free()
		w.c.Notice("%s attempt %d stopped: %v", d, d.Attempt, cause)
		// The attempt counts, even if the broker has not ended the lease yet.
		return cause
	case mayStartLater && cause == nil:
		x.free()
		w.c.Notice("%s released: %v; retrying in %s", d, err, notStarted.Pause)
		// Release the job at once, so that other workers can take it.
		_ = d.Release(ctx)                          // if this fails, Work repeats the release
		_ = concurrent.Sleep(run, notStarted.Pause) // a stop ends the pause
		return client.Release(err)
	case err != nil && cause == nil: // the command cannot be run at all, which ends the run
		x.free()
		x.cancel(fmt.Errorf("%w: %w", errFailed, err))
		return client.Release(err)
	case errors.Is(context.Cause(ctx), context.DeadlineExceeded):
		// The job has exceeded the time in its timeout header.
		exit, reason = cmp.Or(exit, -1), context.Cause(ctx).Error()
		var cancel context.CancelFunc
		// The job's context has ended, but it must still be settled.
		ctx, cancel = w.c.Deadline(context.WithoutCancel(ctx))
		defer cancel()
	case failed && cause != nil: // the drain timeout or an abort has ended the command
		return x.cutShort(d, result, took)
	case failed && failedByStop(x.stop, result):
		x.runner.EndChildren(result) // before another worker gets the job
		return x.cutShort(d, result, took)
	case cause != nil:
		// The command was told to stop, but has finished anyway. Its context may have ended, so settling needs a new
		// one.
		var cancel context.CancelFunc
		ctx, cancel = w.c.Deadline(context.WithoutCancel(ctx))
		defer cancel()
	}
	// Settle the message by the exit code, and report the outcome.
	outcome, reason, settleErr := x.settle(ctx, d, exit, reason, result.Output)
	if settleErr != nil {
		outcome = "unsettled"
		reason = settleErr.Error()
	}
	if err := x.printOutcome(d, exit, outcome, reason, took); err != nil {
		x.cancel(fmt.Errorf("%w: %w", errFailed, err))
	}
	// During an outage, the client keeps the settlement and sends it afterwards.
	waitsForBroker := errors.Is(settleErr, context.DeadlineExceeded) && run.Err() == nil
	// The unknown outcome of a large result hides a later refusal by a limit. Settling again is safe, because only the
	// first settlement counts.
	largeResult := exit == 0 && len(result.Output) > protocol.MaxResult
	inDoubt := largeResult && errors.Is(settleErr, protocol.UnknownOutcome) && run.Err() == nil
	settledByWork := rpc.IsLimited(settleErr) || inDoubt
	// Any other failure to settle ends the run.
	if settleErr != nil && !errors.Is(settleErr, protocol.LeaseLost) && !waitsForBroker && !settledByWork {
		x.cancel(fmt.Errorf("%w: %w", errFailed, settleErr))
	}
	// If the commands' output is closed, end the run. Every further command would fail too, and use up its attempts.
	if exit != 0 && brokenPipe(x.stdout) {
		x.cancel(fmt.Errorf("%w: the output of the commands is closed", errFailed))
	}
	// Snooze the job, because returning the error would fail a job whose command has succeeded.
	if inDoubt {
		return client.Snooze(inDoubtDelay, protocol.UnknownOutcome)
	}
	return settleErr // ignored if the message is already settled
}

// inDoubtDelay is how long a job is snoozed whose result may not have been stored.
const inDoubtDelay = 5 * time.Second

// cutShort handles a job whose command failed because the worker is stopping, and not through its own fault. It reports
// the job as released, and returns the error that makes the client release it without using an attempt. After a signal
// it also counts the job, which gives consume exit code 7.
func (x *executor) cutShort(d *client.Delivery, r jobResult, took time.Duration) error {
	x.free()
	if x.stop.Err() != nil {
		x.mu.Lock()
		x.cut++
		x.mu.Unlock()
	}
	if err := x.printOutcome(d, r.Exit, "released", r.Reason, took); err != nil {
		x.cancel(fmt.Errorf("%w: %w", errFailed, err))
	}
	return client.Release(errors.New(r.Reason))
}

// begin counts a command as running. The idle timer is suspended while any command runs, since a busy worker is not
// idle.
func (x *executor) begin() {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.running++; x.running == 1 {
		x.silence.stop()
	}
}

// end undoes begin, and restarts the idle timer when the last running command has finished.
func (x *executor) end() {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.running--; x.running == 0 {
		x.silence.reset()
	}
}

// free gives back the slot that a message took from the limit of -n. Only acked and dead messages count toward -n, so
// after any other outcome a further message may start.
func (x *executor) free() {
	if x.slots != nil {
		<-x.slots
	}
}

// repeatAtLimit calls settle, which acks or fails a job, again and again while one of the broker's limits refuses it,
// until ctx ends or the run is aborted. If the refusal were returned, the client's Work loop would snooze the job,
// which needs as much room in the broker and runs the command again.
func (x *executor) repeatAtLimit(ctx context.Context, settle func() error) error {
	for {
		err := settle()
		if !rpc.IsLimited(err) || x.abort.Err() != nil {
			return err
		}
		if concurrent.Sleep(ctx, limitPause) != nil {
			return err
		}
	}
}

// ack acks a job with its command's output as the result. If the output is too large, it acks the job
// without a result, because failing it would repeat work that has succeeded. It then prints the reason, and returns it
// as why.
func (x *executor) ack(ctx context.Context, d *client.Delivery, result string) (why string, err error) {
	if flow.CheckResult(result) != nil {
		why = "no result was kept: the output must be at most 1 MiB"
	} else if err = x.ackWithResult(ctx, d, result); errors.Is(err, protocol.TooLarge) {
		why = "no result was kept: " + protocol.AsError(err).Text()
	} else {
		return "", err
	}
	fmt.Fprintf(x.w.c.Stderr, "%s: %s\n", d, why)
	return why, x.repeatAtLimit(ctx, func() error { return d.AckWithoutResult(ctx, why) })
}

// ackWithResult acks a job with its result, and repeats that while one of the broker's limits refuses it. A large
// result is not repeated here: the client does so itself, and then snoozes the job so that other jobs can run.
func (x *executor) ackWithResult(ctx context.Context, d *client.Delivery, result string) error {
	if len(result) > protocol.MaxResult { // the client repeats it, and then a snooze lets other jobs run
		return d.AckWithResult(ctx, result)
	}
	return x.repeatAtLimit(ctx, func() error { return d.AckWithResult(ctx, result) })
}

// settle acks, snoozes, dead-letters or fails a message as its command's exit code says, and counts the outcome. It
// ends the run when -n messages are done. It returns the name of the outcome and the reason to report.
func (x *executor) settle(ctx context.Context, d *client.Delivery, exit int, reason, result string) (outcome, reported string, err error) {
	count, outcome := &x.retried, "retry"
	switch {
	case exit == 0:
		count, outcome = &x.acked, "acked"
		reason, err = x.ack(ctx, d, result)
	case exit == exitTempFail && x.w.o.queue.snooze > 0:
		count, outcome = &x.snoozed, "snoozed"
		err = x.repeatAtLimit(ctx, func() error { return d.Snooze(ctx, x.w.o.queue.snooze, reason) })
	case exit == exitData:
		count, outcome = &x.dead, "dead"
		err = x.repeatAtLimit(ctx, func() error { return d.Dead(ctx, reason) })
	default:
		err = x.repeatAtLimit(ctx, func() error { return d.Nack(ctx, reason) })
		if err == nil && x.w.lastAttempt(ctx, d) {
			count, outcome = &x.dead, "dead"
		}
	}
	if err != nil {
		x.free()
		return "", "", err
	}
	x.mu.Lock()
	*count++
	limitReached := x.slots != nil && x.acked+x.dead >= x.w.maxMessages
	x.mu.Unlock()
	// A job that will run again does not count toward -n, so its slot is free.
	if outcome == "retry" || outcome == "snoozed" {
		x.free()
	}
	if limitReached {
		x.cancel(nil)
	}
	return outcome, reason, nil
}

// printOutcome reports what became of a message: as a row with -o json or csv, and otherwise as a line on standard
// error.
func (x *executor) printOutcome(d *client.Delivery, exit int, outcome, reason string, took time.Duration) error {
	if x.rows != nil {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.rows.Add(d.Topic, d.Partition, d.Offset, d.Attempt, exit, outcome, float64(took.Microseconds())/1000, reason)
		return x.rows.Flush()
	}
	config := x.w.config.Load()
	attempt := fmt.Sprintf("attempt %d", d.Attempt)
	if limit := x.w.attemptLimit(config, d); limit > 0 {
		attempt += fmt.Sprintf("/%d", limit)
	}
	switch outcome {
	case "retry":
		outcome += backoffText(config, d.Attempt)
	case "dead", "unsettled", "released":
		outcome += ": " + fmt.Sprintf("%q", reason)
	case "snoozed":
		outcome += " for " + cli.HumanSpan(x.w.o.queue.snooze)
	case "acked":
		outcome += "  " + cli.HumanSpan(took)
	}
	x.w.c.Notice("%s %s exit %d → %s", d, attempt, exit, outcome)
	return nil
}

// remember saves the queue's settings from info, from which the reports of failed attempts take the attempt limit and
// the backoff.
func (w *worker) remember(info protocol.SubscriptionInfo) {
	config := queue.ConfigOf(w.c.Args[0], &info.Spec)
	w.config.Store(&config)
}

// lastAttempt reports whether d's failed attempt was its last, so that it can be reported and counted as dead. It asks
// for the queue's settings, which may have changed. If earlier settings are known, it waits at most a second, and uses
// those if there is no answer.
func (w *worker) lastAttempt(ctx context.Context, d *client.Delivery) bool {
	if w.config.Load() != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Second)
		defer cancel()
	}
	if info, err := w.client.DescribeSubscription(ctx, w.c.Args[0], w.o.queue.name); err == nil {
		w.remember(info)
	}
	limit := w.attemptLimit(w.config.Load(), d)
	return limit > 0 && d.Attempt >= limit
}

// attemptLimit returns the limit on attempts that applies to the job. 0 means none, or that it is not known.
func (w *worker) attemptLimit(config *queue.Config, d *client.Delivery) int {
	own := flow.MaxAttempts(d.Headers)
	if config == nil {
		return int(own)
	}
	asked, _ := d.Headers.Get(jobwire.HeaderCall)
	isCall := string(asked) == w.o.queue.name
	return int(config.AttemptLimit(config.OwnLimit(own, isCall)))
}

// backoffText says when a job is retried after the given failed attempt: " in 5s", or " within 5s" if the queue's
// jitter can shorten the delay. It returns "" if the queue's settings are unknown.
func backoffText(config *queue.Config, attempt int) string {
	if config == nil {
		return ""
	}
	span := cli.HumanSpan(time.Duration(config.LongestBackoff(uint16(attempt))))
	if config.Jitter > 0 {
		return " within " + span
	}
	return " in " + span
}
