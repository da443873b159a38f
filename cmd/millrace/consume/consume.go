package consume

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

// Command is the command consume.
var Command = cli.Command{
	Name:    "consume",
	Args:    "TOPIC ...",
	MinArgs: 1, MaxArgs: -1,
	Summary: "Read messages from a topic, a group or a queue",
	Help: "# Reading a topic\n" +
		"By default it reads the existing messages and exits. With -n it waits for N messages. With --follow it runs " +
		"until interrupted, starting at the end unless --from is given.\n" +
		"Only --queue creates a missing topic. With --wait it waits for the broker and then for the topic (with --queue, " +
		"for the broker only). It reads a topic that it waited for from the start, unless --from is given.\n" +
		"# Positions\n" +
		"--from and --to take start or earliest, end or latest, 45678 (an offset), -100 (the last 100), -15m (that long " +
		"ago), 2026-11-30T10:00Z or @1796000000 (Unix time). See millrace help positions.\n" +
		"--to is exclusive. Each partition resolves positions separately and is read in its own order. A --from offset " +
		"outside a partition's range is an error before anything is printed.\n" +
		historyHelp +
		"# Output\n" +
		"-o json prints one object per line: " +
		`{"topic","partition","offset","timestamp","key","value","headers":[{"name","value"}]}. Bytes that are not UTF-8 ` +
		`appear as key_base64 and value_base64, and a missing key or a tombstone's value as null. "lane" is added unless ` +
		"it is normal. produce --input json imports these lines.\n" +
		"-f FORMAT: " + parse.FormatLetters + ". No newline is added, so end the format with \\n (millrace help format).\n" +
		`With several partitions, --count adds "partitions":[{"partition","records","first","last"}].` + "\n" +
		groupHelp +
		"# Working on a queue\n" +
		"With --queue NAME it is a queue worker (millrace queues). Each message is leased to one worker, printed and " +
		`then acknowledged. -o json adds "attempt" and "lane", which is the priority.` + "\n" +
		"A missing queue is created unless --no-create is given, starting at --from or the start of the topic. It runs " +
		"until it is interrupted, has -n messages, or has been idle for --idle; in the last case it exits 4 if it has " +
		"fewer than -n messages.\n" +
		"With --no-ack it prints up to 1,000 ready messages and releases them without using an attempt, and creates " +
		"no queue; peek shows messages without leasing them.\n" +
		verb.MatchHelp + " The worker creates a missing queue with this filter, and is refused if the queue has a different one.\n" +
		pipeHelp +
		"# Running a command for each job\n" +
		"With --queue, --exec CMD runs the command with sh -c for each message, with the value on its standard input and " +
		"MILLRACE_TOPIC, MILLRACE_PARTITION, MILLRACE_OFFSET, MILLRACE_KEY, MILLRACE_LANE, MILLRACE_GROUP and " +
		"MILLRACE_ATTEMPT in its environment.\n" +
		"Exit code 0 acknowledges the message, and 65 dead-letters it. Any other code (conventionally 75) fails the " +
		"attempt: the message is retried after the queue's backoff, and dead-lettered after its last attempt. The end of " +
		"the command's standard error is the reason.\n" +
		"The lease is extended while the command runs. --exec-limit limits that: when the lease then expires, the " +
		"command gets SIGTERM, and SIGKILL 0.5 s later. That attempt counts. -n counts acknowledged and dead messages.\n" +
		"With --snooze, exit code 75 uses no attempt. With --result, output that is longer than 1 MiB or is not " +
		"UTF-8 is reported and not kept; the message is still acknowledged.\n" +
		stopHelp +
		"# Exit codes\n" +
		"3: the topic was deleted while it was read, even if it was created again.\n" +
		"4: nothing arrived for --timeout. With --follow or --idle, this applies only if --timeout is given.\n" +
		"5: the connection was lost for --timeout, or the broker did not answer a ping within 3 s when --timeout or --idle " +
		"ended the wait, so that unread messages may be waiting.\n" +
		"6: the log is damaged. With --skip-corrupt it reports and skips the damage, and exits 6 at the end.\n" +
		"If a partition is read-only because part of its log is missing, it also exits 6 once nothing more arrives, " +
		"unless it got its -n messages. The same holds with -g and --queue. See millrace repair.",
	Prepare: `seq 1 3 | sed s/^/hi/ | millrace produce orders -q`,
	Examples: "millrace consume orders --from start -n 2 # the first two, waiting for them if needed\n" +
		"millrace consume orders --from -15m --to end -f '%t/%p@%o %k=%s\\n' # the last 15 minutes, in a custom format\n" +
		"millrace consume orders -g billing --to end > orders.txt # as a member of a consumer group\n" +
		"millrace consume orders --queue mailers --exec 'grep -q hi' -n 1 # as a queue worker; exit code 0 acknowledges",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var o consumeOptions
		fs.StringVar(&o.from, "from", "", "`POSITION` to start at (default start; end with --follow); with -g, where the group has no commit; with --queue, for a new queue")
		fs.StringVar(&o.to, "to", "", "`POSITION` to stop before")
		cli.CountVar(fs, &o.maxMessages, "count-max", 0, "stop after `N` messages; 0 = no limit")
		cli.Alias(fs, "n", "count-max")
		fs.BoolVar(&o.count, "count", false, "print only {\"records\":N,\"first\":OFFSET,\"last\":OFFSET}; not with -g or --queue")
		verb.PartitionVar(fs, &o.partition, "read partition `N` only")
		fs.StringVar(&o.format, "format", "", "how to print a message, `FORMAT`")
		cli.Alias(fs, "f", "format")
		fs.BoolVar(&o.follow, "follow", false, "keep waiting for new messages")
		fs.BoolVar(&o.skipCorrupt, "skip-corrupt", false, "skip damaged messages")
		fs.BoolVar(&o.includeDeleted, "include-deleted", false, "also read the archive of what retention and compaction removed")
		fs.BoolVar(&o.queueOnly, "include-queue-only", false, "also read the steps of flows and redriven dead letters, which are meant for one queue")
		fs.BoolVar(&o.follower, "from-follower", false, "in a cluster, read the replicas on the node of --addr instead of the leaders")
		fs.StringVar(&o.fromSnapshot, "from-snapshot", "", "start at the oldest message of a `DAY` (UTC) in the topic or its archive, and include archived messages")
		fs.BoolVar(&o.wait, "wait", false, "wait for the broker and for the topic, each without limit unless --timeout is given")
		fs.StringVar(&o.exec, "exec", "", "run `CMD` for each message instead of printing it; with -g or --queue")
		cli.DurationVar(fs, &o.drain, "drain-timeout", 30*time.Second, "after SIGTERM, let running commands finish for `DURATION`; 0 = no limit, which is the default with -g")
		cli.DurationVar(fs, &o.idle, "idle", 0, "stop when nothing has arrived for `DURATION`; 0 = never; with -g or --queue")
		fs.BoolVar(&o.autoAck, "auto-ack", false, "with -g or --queue, commit or acknowledge printed messages even if the output is a pipe or discarded")
		o.group.register(fs)
		o.queue.register(fs)
		return func(ctx context.Context, c *cli.Call) error {
			how, err := o.mode(fs, c)
			if err != nil {
				return err
			}
			o.waitForever = !cli.Given(fs, "timeout")
			c.Stderr = logqueue.Attach(c.Stderr, logqueue.CommandWait)
			if o.exec != "" && printsToJournal(c) {
				c.Stdout = c.Stderr // what the commands print is part of the log
			}
			return how(ctx, c, &o)
		}
	},
}

// consumeOptions are the flags of consume.
type consumeOptions struct {
	from, to                   string
	maxMessages                int64
	partition                  verb.Partition
	format                     string
	count, follow, skipCorrupt bool
	wait, autoAck              bool
	waitForever                bool      // wait indefinitely for the broker and the topic
	waitingSince               time.Time // when --wait began to wait for the broker; zero if it did not
	exec                       string
	idle                       time.Duration
	drain                      time.Duration // 0 = no limit
	noTimeout                  bool          // no timeout applies when no messages arrive
	group                      groupOptions
	queue                      queueOptions
	includeDeleted, follower   bool
	queueOnly                  bool
	fromSnapshot               string // a day; empty = not given
}

// Flags that require or exclude other flags.
var (
	groupFlags    = []string{"instance", "session"}                                                                                     // need -g
	queueFlags    = []string{"workers", "exec-limit", "snooze", "result", "visibility", "max-attempts", "match", "no-ack", "no-create"} // need --queue
	sharedFlags   = []string{"exec", "idle", "auto-ack"}                                                                                // need one of the two
	notGroupFlags = []string{"follow", "partition", "from-follower"}                                                                    // are incompatible with -g
	notQueueFlags = []string{"to", "follow", "from-follower"}                                                                           // are incompatible with --queue
	notExecFlags  = []string{"format", "f", "no-ack", "auto-ack"}                                                                       // are incompatible with --exec
	countFlags    = []string{"count"}                                                                                                   // would commit or ack messages that nobody has seen
)

// mode returns the function that consumes as the flags ask: as a plain reader, a member of a group or a queue worker.
// It reports all flags that do not fit that mode at once, and sets the defaults that depend on the mode.
func (o *consumeOptions) mode(fs *flag.FlagSet, c *cli.Call) (how func(context.Context, *cli.Call, *consumeOptions) error, err error) {
	var errs []error
	refuse := func(names []string, why string) {
		for _, name := range names {
			if cli.Given(fs, name) {
				errs = append(errs, fmt.Errorf("--%s %s", name, why))
			}
		}
	}
	// Choose the mode, and refuse the flags of the other modes.
	grouped, queued := cli.Given(fs, "group") || cli.Given(fs, "g"), cli.Given(fs, "queue")
	how = consume
	switch {
	case grouped && queued:
		errs = append(errs, errors.New("-g and --queue cannot be used together"))
	case grouped:
		how = consumeGroup
		if !cli.Given(fs, "drain-timeout") {
			o.drain = 0
		}
		refuse(queueFlags, "requires --queue")
		refuse(slices.Concat(notGroupFlags, historyFlags), "cannot be used with -g")
		refuse(countFlags, "cannot be used with -g; millrace groups show counts the unread messages, and millrace groups seek skips them")
		errs = append(errs, protocol.ValidGroup(o.group.name))
	case queued:
		how = consumeQueue
		refuse(groupFlags, "requires -g")
		refuse(slices.Concat(notQueueFlags, historyFlags), "cannot be used with --queue")
		refuse(countFlags, "cannot be used with --queue; millrace queues show counts the waiting jobs, and millrace queues purge discards them")
		errs = append(errs, protocol.ValidGroup(o.queue.name))
	default:
		refuse(queueFlags, "requires --queue")
		refuse(groupFlags, "requires -g")
		refuse(sharedFlags, "requires -g or --queue")
	}
	// Check the arguments, and the flags that belong to --exec.
	if cli.Given(fs, "exec") {
		refuse(notExecFlags, "cannot be used with --exec")
	}
	switch {
	case len(c.Args) > 1 && !grouped:
		errs = append(errs, errors.New("reading several topics requires -g"))
	case strings.TrimSpace(o.exec) == "" && cli.Given(fs, "exec"):
		// The shell would succeed, and so acknowledge every message.
		errs = append(errs, errors.New("--exec: the command is blank"))
	case o.exec == "" && cli.Given(fs, "workers"):
		errs = append(errs, errors.New("--workers requires --exec"))
	case o.exec == "" && cli.Given(fs, "exec-limit"):
		errs = append(errs, errors.New("--exec-limit requires --exec"))
	case o.exec == "" && (cli.Given(fs, "snooze") || cli.Given(fs, "result")):
		errs = append(errs, errors.New("--snooze and --result require --exec"))
	case cli.Given(fs, "snooze") && (o.queue.snooze <= 0 || o.queue.snooze > 49*24*time.Hour):
		errs = append(errs, errors.New("--snooze: out of range: 1ms to 49d"))
	case o.exec == "" && cli.Given(fs, "drain-timeout"):
		errs = append(errs, errors.New("--drain-timeout requires --exec"))
	case o.queue.workers < 1 || o.queue.workers > 1000:
		errs = append(errs, errors.New("--workers: out of range: 1 to 1000"))
	}
	if o.autoAck && o.queue.noAck {
		errs = append(errs, errors.New("--auto-ack and --no-ack cannot be used together"))
	}
	// The output matters only to a command line that is otherwise valid.
	if (grouped || queued) && errors.Join(errs...) == nil {
		errs = append(errs, o.checkOutput(c.Stdout))
	}
	// A run that waits for further messages has no timeout, unless one is given. --idle replaces the default one.
	endless := o.follow || (grouped || queued) && (o.maxMessages == 0 || o.to != "")
	o.noTimeout = (endless || o.idle > 0) && !cli.Given(fs, "timeout")
	if err := errors.Join(errs...); err != nil {
		return nil, cli.Usagef("consume: %w", err)
	}
	return how, nil
}

// span returns the range of positions to read. The start is --from or --from-snapshot, and by default the start of the
// topic, or its end with --follow. bounded reports whether the read stops at to; without --to it does so unless
// --follow or -n makes it wait for new messages. --from-snapshot also turns on the reading of the topic's archive.
func (o *consumeOptions) span(now time.Time) (from, to protocol.Position, bounded bool, err error) {
	from, to = protocol.Start, protocol.End
	if o.follow {
		from = protocol.End
	}
	if o.fromSnapshot != "" {
		if from, err = o.snapshot(); err != nil {
			return from, to, false, err
		}
		o.includeDeleted = true
	}
	if o.from != "" {
		if from, err = protocol.ParsePosition(o.from, now); err != nil {
			return from, to, false, cli.Usagef("consume: --from: %w", err)
		}
	}
	switch {
	case o.to != "" && o.follow:
		return from, to, false, cli.Usagef("consume: --to and --follow cannot be used together")
	case o.to != "":
		if to, err = protocol.ParsePosition(o.to, now); err != nil {
			return from, to, false, cli.Usagef("consume: --to: %w", err)
		}
		if alwaysBefore(to, from) {
			return from, to, false, cli.Usagef("consume: --to %s is before --from %s, so the range is empty", o.to, o.from)
		}
	}
	return from, to, o.to != "" || !o.follow && o.maxMessages == 0, nil
}

// alwaysBefore reports whether position a precedes b in every possible partition, so that a range from b to a can be
// refused without asking the broker.
func alwaysBefore(a, b protocol.Position) bool {
	switch {
	case a.Kind == protocol.PositionStart:
		return b.Kind == protocol.PositionEnd || b.Kind == protocol.PositionOffset && b.Value > 0
	case a.Kind != b.Kind:
		return false
	case a.Kind == protocol.PositionLast:
		return a.Value > b.Value
	}
	return a.Value < b.Value
}

// consume reads a topic without a group or a queue, and prints its messages.
func consume(ctx context.Context, c *cli.Call, o *consumeOptions) error {
	from, to, bounded, err := o.span(c.Now())
	if err != nil {
		return err
	}
	out, err := newRecordPrinter(c, o)
	if err != nil {
		return err
	}
	if o.from != "" && o.to != "" && from == to {
		c.Notice("--from and --to are the same, so the range is empty")
	}
	opts := []client.ReadOption{client.MaxRecords(uint64(o.maxMessages))}
	if bounded {
		opts = append(opts, client.Until(to))
	}
	if o.partition.Given {
		opts = append(opts, client.OfPartition(o.partition.Number))
	}
	if o.skipCorrupt {
		opts = append(opts, client.SkipCorrupt())
	}
	if o.follower {
		opts = append(opts, client.FromFollower())
	}
	if o.queueOnly {
		opts = append(opts, client.IncludeQueueOnly())
	}
	if o.includeDeleted {
		opts = append(opts, client.IncludeDeleted())
	}
	return o.connect(ctx, c, func(cl *client.Client, l *verb.Link) error {
		r := consumption{c: c, o: o, out: out, link: l}
		from, err := r.prepare(ctx, cl, from)
		if err != nil {
			return err
		}
		state := &partitionCheck{c: c, o: o, client: cl}
		err = r.advise(ctx, cl, c.Args[0], r.read(ctx, cl, state, append(opts, client.From(from))))
		return errors.Join(state.finalError(err, r.records), out.flush())
	})
}

// consumption is one run of consume.
type consumption struct {
	c       *cli.Call
	o       *consumeOptions
	out     recordPrinter
	link    *verb.Link
	records int64
	damages int
}

// read prints records until the range ends, -n is reached, nothing arrives in time, or the user interrupts. It turns
// each of those ends into the command's error and exit code.
func (r *consumption) read(parent context.Context, cl *client.Client, state *partitionCheck, opts []client.ReadOption) error {
	ctx, silence, stop := r.o.startIdleTimer(parent, r.c, state)
	defer stop()
	timeout := silence.timeout
	var readErr error
	for rec, err := range cl.Read(ctx, r.c.Args[0], append(opts, client.ReuseBuffers())...) {
		// Pause the idle timer while printing, because the reader of the output may be slow.
		silence.stop()
		if err == nil {
			r.records++
			err = r.out.print(rec)
		}
		if damage, ok := errors.AsType[*client.CorruptError](err); ok && r.o.skipCorrupt {
			r.damages++
			r.c.Alert("skipped: %v", damage)
			err = nil
		}
		if err != nil {
			readErr = err
			break
		}
		silence.reset()
	}
	switch {
	case readErr == nil && r.damages > 0:
		return cli.WithCode(cli.ExitDamage, fmt.Errorf("%s skipped", cli.Plural(r.damages, "damaged range")))
	case readErr == nil:
		return nil
	case disconnected(ctx, cl, r.link):
		return cli.WithCode(cli.ExitUnreachable, fmt.Errorf("no broker at %s: the connection was lost and not restored within %s; %s read",
			r.c.Addr, timeout, cli.Plural(int(r.records), "message")))
	case errors.Is(context.Cause(ctx), errSilence):
		return cli.WithCode(cli.ExitTimeout, fmt.Errorf("%w: %s of silence after %s", errSilence, timeout, cli.Plural(int(r.records), "message")))
	case parent.Err() != nil && r.o.follow:
		return nil // the normal way to stop following
	case parent.Err() != nil:
		return fmt.Errorf("interrupted after %s", cli.Plural(int(r.records), "message"))
	}
	return readErr
}

// prepare returns the position at which a plain read starts, and does the preparations that need a description of the
// topic. With --wait it waits for the topic, and if it had to wait for the topic or the broker, it moves a default
// start back so that no message published meanwhile is missed. With --count it sets up a counter for each partition.
//
// If the start is an offset, it is checked against all partitions that will be read, so that a mistake is reported
// before anything is printed.
//
// Errors: OFFSET_OUT_OF_RANGE with all partitions that do not have the offset.
func (r *consumption) prepare(ctx context.Context, cl *client.Client, from protocol.Position) (protocol.Position, error) {
	o := r.o
	counter, counts := r.out.(*recordCounter)
	if !o.wait && !counts && o.fromSnapshot == "" && from.Kind != protocol.PositionOffset {
		return from, nil
	}
	info, waited, err := r.topic(ctx, cl, r.c.Args[0])
	if err == nil {
		err = r.includeArchive(ctx, cl, &info)
	}
	if err != nil {
		return from, r.advise(ctx, cl, r.c.Args[0], err)
	}
	if waited && o.from == "" && o.fromSnapshot == "" {
		from = protocol.Start // do not miss the first messages of a new topic
	} else if o.follow && !o.waitingSince.IsZero() && o.from == "" && o.fromSnapshot == "" {
		from = protocol.Since(o.waitingSince) // a producer may have reached the broker first
	}
	if counts && len(info.Partitions) > 1 && !o.partition.Given {
		counter.parts = make([]span, len(info.Partitions))
	}
	if from.Kind != protocol.PositionOffset {
		return from, nil
	}
	// Check the start offset against each partition that will be read.
	var outside []string
	for n, p := range info.Partitions {
		if o.partition.Given && uint32(n) != o.partition.Number || from.Value >= p.Start && from.Value <= p.End {
			continue
		}
		outside = append(outside, fmt.Sprintf("%s/%d has [%d, %d)", info.Name, n, p.Start, p.End))
	}
	if len(outside) == 0 {
		return from, nil
	}
	const most = 8
	if more := len(outside) - most; more > 0 {
		outside = append(outside[:most], fmt.Sprintf("and %d more", more))
	}
	return from, verb.Advised(fmt.Sprintf("OFFSET_OUT_OF_RANGE: offset %d is outside: %s; begin at start, end or -N, or name a partition with --partition",
		from.Value, strings.Join(outside, ", ")), &protocol.Error{Code: protocol.OffsetOutOfRange})
}

// topicPollInterval is the polling interval of --wait.
const topicPollInterval = 100 * time.Millisecond

// topic describes the topic. With --wait, it polls until the topic exists, and reports whether it had to wait.
func (r *consumption) topic(ctx context.Context, cl *client.Client, name string) (info protocol.TopicInfo, waited bool, err error) {
	patience := r.c.Patience()
	if r.o.waitForever {
		patience = cli.Forever
	}
	wait, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	tick := time.NewTicker(topicPollInterval)
	defer tick.Stop()
	for {
		info, err = cl.DescribeTopic(ctx, name)
		if r.o.wait && wait.Err() == nil && (errors.Is(err, context.DeadlineExceeded) || errors.Is(err, protocol.Timeout)) {
			continue // the broker is down or restarting
		}
		if !r.o.wait || !errors.Is(err, protocol.UnknownTopic) {
			return info, waited, err
		}
		if !waited {
			r.c.Notice("waiting for the topic %s", name)
		}
		waited = true
		select {
		case <-tick.C:
		case <-wait.Done():
			if ctx.Err() != nil {
				return info, waited, errors.New("interrupted while waiting for the topic")
			}
			return info, waited, cli.WithCode(cli.ExitTimeout, fmt.Errorf("no topic %q within %s", name, patience))
		}
	}
}

// advise adds a hint on creating the topic to an unknown-topic error. If the topic exists by now, it was deleted and
// created again, so the hint would mislead and is left out.
func (r *consumption) advise(ctx context.Context, cl *client.Client, topic string, err error) error {
	if !errors.Is(err, protocol.UnknownTopic) {
		return err
	}
	if _, missing := cl.DescribeTopic(ctx, topic); missing == nil { // it was deleted and created again
		return err
	}
	return verb.Advised(verb.UnknownTopicText(ctx, r.c, cl, topic)+", or produce to it first; --wait waits for it", err)
}
