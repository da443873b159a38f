package consume

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// groupHelp is the help text for -g.
const groupHelp = "# Reading as a member of a group\n" +
	"With -g GROUP it is a member of a consumer group (millrace groups). The members share the partitions of the " +
	"topics, and one member reads each partition in order. Printed messages are committed.\n" +
	"In partitions without a commit, the group starts at --from (default start); millrace groups seek moves it. " +
	"Partition changes are reported on standard error. With --instance NAME the member keeps its partitions across a " +
	"restart within its session timeout.\n" +
	"It runs until it is interrupted, has -n messages, or has been idle for --idle; in the last case it exits 4 if " +
	"it has fewer than -n messages. With --to it exits when the whole group has reached that position.\n" +
	"On an interrupt it finishes the current message, commits and leaves, so that others take over at once. If a " +
	"member dies, its uncommitted messages are delivered again.\n" +
	"--exec CMD runs the command with sh -c for one message at a time and commits after each, with the value on its " +
	"standard input and MILLRACE_TOPIC, MILLRACE_PARTITION, MILLRACE_OFFSET, MILLRACE_KEY, MILLRACE_LANE and " +
	"MILLRACE_GROUP in its environment. If the command fails, the member exits 1 without committing that message.\n"

// groupOptions are the flags of consume that go with -g.
type groupOptions struct {
	name     string
	instance string
	session  time.Duration
}

func (g *groupOptions) register(fs *flag.FlagSet) {
	fs.StringVar(&g.name, "group", "", "join the consumer group `GROUP`, which shares the partitions and commits offsets")
	cli.Alias(fs, "g", "group")
	fs.StringVar(&g.instance, "instance", "", "static `NAME` of the member, unique in the group and stable across restarts")
	cli.DurationVar(fs, &g.session, "session", 0, "session timeout, a `DURATION` from 1s to 30m; 0 = 6s, or 10s with --instance")
}

// groupConsumer is one run of consume with -g.
type groupConsumer struct {
	// immutable
	c       *cli.Call // its outputs can be shared by several goroutines
	o       *consumeOptions
	out     recordPrinter // nil with --exec
	pipe    *pipe         // that out writes to; nil = none
	client  *client.Client
	link    *verb.Link
	stops   map[string][]uint64 // offsets of --to, by topic and partition; nil = no end
	ids     map[string]uint64   // of the topics in which stops were resolved
	group   *client.Group
	runner  *jobRunner      // nil without --exec
	drained context.Context // ends when a running command must stop

	interrupted atomic.Bool  // no further message
	running     atomic.Bool  // a command
	heard       atomic.Int64 // when the last batch was finished, ns

	// owned by the loop
	done    int64
	damages int
}

// errReached means that all partitions have reached --to.
var errReached = errors.New("all partitions have reached --to")

// consumeGroup is consume with -g. It joins the group, and then prints the messages of its partitions or runs --exec
// for each.
func consumeGroup(ctx context.Context, c *cli.Call, o *consumeOptions) error {
	m := groupConsumer{c: c, o: o}
	from, to, _, err := o.span(c.Now())
	if err != nil {
		return err
	}
	if o.exec == "" {
		if m.out, err = newRecordPrinter(c, o); err != nil {
			return err
		}
	}
	return o.connect(ctx, c, func(cl *client.Client, l *verb.Link) error {
		m.client, m.link = cl, l
		opts := append(m.options(), client.InitialPosition(from))
		// This first call only validates the options, before any request is sent. The group that is used is made below,
		// once the stop offsets are known.
		if _, err := cl.JoinGroup(o.group.name, c.Args, opts...); err != nil {
			return cli.WithCode(cli.ExitUsage, err)
		}
		if err := m.prepare(ctx, to); err != nil {
			return err
		}
		for topic, list := range m.stops {
			opts = append(opts, client.StopAt(topic, list))
		}
		var err error
		if m.group, err = cl.JoinGroup(o.group.name, c.Args, opts...); err != nil {
			return err
		}
		if m.out == nil {
			return m.execute(ctx)
		}
		m.pipe = openPipe(c.Stdout)
		// Postpone SIGPIPE until the messages that were read are committed.
		resume := deferSIGPIPE(c.Stdout)
		err = errors.Join(m.run(ctx), m.out.flush())
		resume(err)
		return err
	}, client.Name(memberName()))
}

// memberName returns the name under which groups show lists this process: its host and process ID.
func memberName() string {
	host, err := os.Hostname()
	if err != nil {
		host = "?"
	}
	return fmt.Sprintf("%.100s pid %d", host, os.Getpid())
}

// options converts the flags to the options for joining the group. With --exec, the member may keep a batch for any
// length of time, since losing a partition during a slow command would make that command run twice.
func (m *groupConsumer) options() []client.GroupOption {
	o := m.o
	opts := []client.GroupOption{client.WithGroupHooks(m.hooks())}
	if o.group.instance != "" {
		opts = append(opts, client.Instance(o.group.instance))
	}
	if o.group.session != 0 {
		opts = append(opts, client.SessionTimeout(o.group.session))
	}
	if o.exec != "" { // commands can be slow, and should not run twice
		opts = append(opts, client.MaxHold(0))
	}
	return opts
}

// prepare waits for the topics if requested, and resolves --to to an offset in each partition. It warns of two likely
// mistakes: a queue with the group's name, and a --from that committed offsets override.
func (m *groupConsumer) prepare(ctx context.Context, to protocol.Position) error {
	r := consumption{c: m.c, o: m.o}
	topicWithCommits := ""
	for _, topic := range m.c.Args {
		info, _, err := r.topic(ctx, m.client, topic)
		if err != nil {
			return r.advise(ctx, m.client, topic, err)
		}
		if _, err := m.client.DescribeSubscription(ctx, topic, m.o.group.name); err == nil {
			m.c.Notice("%s also has a queue %s; to consume it, use consume --queue %s", topic, m.o.group.name, m.o.group.name)
		}
		at, err := m.positions(ctx, topic, len(info.Partitions))
		if err != nil {
			return err
		}
		for _, s := range at {
			if s.Committed != protocol.NoStop {
				topicWithCommits = topic
			}
		}
		if m.o.to == "" {
			continue
		}
		if m.stops == nil {
			m.stops, m.ids = make(map[string][]uint64), make(map[string]uint64)
		}
		m.ids[topic] = info.ID
		if m.stops[topic], err = m.stopsOf(ctx, topic, len(info.Partitions), to); err != nil {
			return verb.Advise(ctx, m.c, m.client, topic, err)
		}
	}
	if m.o.from != "" && topicWithCommits != "" {
		m.c.Notice("group %s has committed offsets in %s, where --from is ignored; millrace groups seek moves it", m.o.group.name, topicWithCommits)
	}
	return nil
}

// positions returns the group's committed offsets in a topic. One failed partition fails the request for all, so it
// then asks for each partition separately. It warns about the failed ones, and the member continues with the others.
func (m *groupConsumer) positions(ctx context.Context, topic string, partitions int) ([]protocol.GroupStart, error) {
	all, err := m.client.Committed(ctx, m.o.group.name, topic)
	if !errors.Is(err, protocol.StorageFailed) {
		return all, err
	}
	for n := range uint32(partitions) {
		at, err := m.client.Committed(ctx, m.o.group.name, topic, n)
		switch {
		case errors.Is(err, protocol.StorageFailed):
			m.c.Alert("group %s continues without %s/%d: %v", m.o.group.name, topic, n, err)
		case err != nil:
			return nil, err
		}
		all = append(all, at...)
	}
	return all, nil
}

// stopsOf returns, for each partition of a topic, the offset at which --to stops the group. An explicit offset is used
// without asking the broker, so that it may lie beyond the present end.
func (m *groupConsumer) stopsOf(ctx context.Context, topic string, partitions int, to protocol.Position) ([]uint64, error) {
	list := make([]uint64, partitions)
	if to.Kind == protocol.PositionOffset {
		for n := range list {
			list[n] = to.Value
		}
		return list, nil
	}
	at, err := m.client.Offsets(ctx, topic, to)
	for _, p := range at {
		if p.Status != protocol.OK {
			return nil, &protocol.Error{Code: p.Status, Detail: fmt.Sprintf("%s/%d", topic, p.Partition)}
		}
		if int(p.Partition) < len(list) {
			list[p.Partition] = p.Offset
		}
	}
	return list, err
}

// hooks report assigned and revoked partitions.
func (m *groupConsumer) hooks() client.GroupHooks {
	tell := func(what string) func(string, []uint32) {
		return func(topic string, partitions []uint32) {
			m.c.Notice("group %s: %s %s", m.o.group.name, what, partitionsText(topic, partitions))
		}
	}
	return client.GroupHooks{Assigned: tell("assigned"), Revoking: tell("releasing"), Lost: tell("lost")}
}

// execute calls run with a runner for the --exec command. Once stop ends, a running command gets --drain-timeout to
// finish, and a second signal ends it at once. With -o json or csv, the commands' output goes to stderr.
func (m *groupConsumer) execute(stop context.Context) (err error) {
	stdout := m.c.Stdout
	if m.c.Output == cli.OutputJSON || m.c.Output == cli.OutputCSV {
		stdout = m.c.Stderr
	}
	abort, ignore := m.c.Abortable(stop)
	defer ignore()
	drained, cancel := context.WithCancelCause(abort)
	defer cancel(nil)
	late := time.AfterFunc(cli.Forever, func() { cancel(errDrainOver) })
	defer late.Stop()
	defer context.AfterFunc(stop, func() { late.Reset(cmp.Or(m.o.drain, cli.Forever)) })()
	m.drained = drained
	if m.runner, err = newJobRunner(m.c, m.o.exec, stdout, abort.Done()); err != nil {
		return err
	}
	return errors.Join(m.run(stop), m.runner.Close())
}

// run processes the group's batches until the member has -n messages, the group reaches --to, nothing arrives in time,
// or the user interrupts.
func (m *groupConsumer) run(parent context.Context) error {
	state := &partitionCheck{c: m.c, o: m.o, client: m.client}
	ctx, silence, stop := m.o.startIdleTimer(parent, m.c, state)
	defer stop()
	var joined sync.WaitGroup
	defer joined.Wait()
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	defer context.AfterFunc(ctx, m.interrupt)()
	m.heard.Store(m.c.Now().UnixNano()) // the check for --to reads the log only when no batch has come for a while
	if m.stops != nil {
		joined.Go(func() { m.watch(ctx, end) })
	}
	var loopErr error
	for b, err := range m.group.Batches(ctx) {
		silence.stop()
		// Records that the log no longer has are reported, but end nothing.
		if removed, ok := errors.AsType[*client.RemovedError](err); ok {
			m.c.Alert("group %s continues: %v", m.o.group.name, removed)
			silence.reset()
			continue
		}
		if damage, ok := errors.AsType[*client.CorruptError](err); ok && m.o.skipCorrupt {
			m.damages++
			m.c.Alert("skipped: %v", damage)
			silence.reset()
			continue
		}
		enough := false
		if err == nil {
			enough, err = m.processBatch(parent, b)
		}
		loopErr = err
		if err != nil || enough {
			break
		}
		m.heard.Store(m.c.Now().UnixNano())
		silence.reset()
	}
	if err := state.finalError(m.exitError(ctx, parent, silence.timeout, loopErr), m.done); err != nil {
		return err
	}
	if m.damages > 0 {
		return cli.WithCode(cli.ExitDamage, fmt.Errorf("%s skipped", cli.Plural(m.damages, "damaged range")))
	}
	return nil
}

// interrupt makes the loop stop before the next message. If a command is running, it tells the user that consume waits
// for it.
func (m *groupConsumer) interrupt() {
	m.interrupted.Store(true)
	if m.running.Load() {
		m.c.Notice("waiting for 1 command; press Ctrl-C again to abort")
	}
}

// processBatch prints a batch or runs the command for each of its records. Asking for the next batch commits all of
// this one. So if it stops partway, it commits the processed part itself and returns enough, which means that the loop
// must end.
func (m *groupConsumer) processBatch(parent context.Context, b *client.GroupBatch) (enough bool, err error) {
	next, whole := b.First(), true
	for rec := range b.Records() {
		if m.interrupted.Load() {
			whole = false
			break
		}
		if err = m.processRecord(parent, b, rec); err != nil {
			whole = false
			break
		}
		next = rec.Offset + uint64(rec.Span)
		m.done++
		if enough = m.o.maxMessages > 0 && m.done >= m.o.maxMessages; enough {
			whole = false
			break
		}
	}
	if errors.Is(err, errUnread) { // an ordinary stop
		err = nil
	}
	if m.out != nil && m.pipe == nil { // a pipe's reader has every message before next
		if err == nil {
			err = m.out.flush() // write the output before committing it
		}
		if err != nil {
			return false, err
		}
	}
	if whole || next == b.First() { // all or nothing was processed, so there is no part to commit
		return !whole, err
	}
	return true, errors.Join(err, m.commit(parent, b, next))
}

// processRecord prints a message, or runs the command for it and commits. A command that fails ends the run, because a
// group cannot skip a message and come back to it.
func (m *groupConsumer) processRecord(parent context.Context, b *client.GroupBatch, rec *client.Record) error {
	if m.out != nil {
		return m.print(parent, rec)
	}
	m.running.Store(true)
	defer m.running.Store(false)
	began := m.c.Now()
	result, err := m.runCommand(parent, rec)
	at := fmt.Sprintf("%s/%d@%d", rec.Topic, rec.Partition, rec.Offset)
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", at, err)
	case result.Exit != 0 && failedByStop(parent, result):
		m.runner.EndChildren(result) // before another member gets the partition
		return cli.WithCode(cli.ExitCutShort, fmt.Errorf("%s: the stop cut the command short, so group %s does not advance past it: %s", at, m.o.group.name, result.Reason))
	case result.Exit != 0:
		return fmt.Errorf("%s: the command failed, so group %s does not advance past it: %s", at, m.o.group.name, result.Reason)
	}
	m.c.Notice("%s exit 0  %s", at, cli.HumanSpan(m.c.Now().Sub(began)))
	return m.commit(parent, b, rec.Offset+uint64(rec.Span))
}

// print prints a message. If the output is a pipe, it waits until the program has read the message.
func (m *groupConsumer) print(stop context.Context, rec *client.Record) error {
	if err := m.out.print(rec); err != nil || m.pipe == nil {
		return err
	}
	if err := m.out.flush(); err != nil {
		return err
	}
	return m.pipe.awaitRead(stop)
}

// runCommand runs the command for a message, and repeats a start that fails until parent ends.
func (m *groupConsumer) runCommand(parent context.Context, rec *client.Record) (jobResult, error) {
	for {
		result, err := m.runner.Run(m.drained, rec, "MILLRACE_GROUP="+m.o.group.name)
		notStarted, mayStartLater := errors.AsType[*startError](err)
		if !mayStartLater {
			return result, err
		}
		m.c.Notice("%v; retrying in %s", err, notStarted.Pause)
		if concurrent.Sleep(parent, notStarted.Pause) != nil {
			return result, err
		}
	}
}

// commit commits a position in the batch's partition. Losing the partition is not an error: its new owner starts at the
// previous commit.
func (m *groupConsumer) commit(parent context.Context, b *client.GroupBatch, next uint64) error {
	ctx, cancel := m.c.Deadline(context.WithoutCancel(parent))
	defer cancel()
	err := b.CommitAt(ctx, min(next, b.End()))
	if errors.Is(err, client.ErrFenced) {
		m.c.Notice("%s/%d@%d could not be committed, so messages since the last commit will be delivered again: %v", b.Topic(), b.Partition(), next, err)
		return nil
	}
	return err
}

// The interval of checks for --to, and the idle time after which a check also looks for remaining messages.
const (
	endPollInterval = 200 * time.Millisecond
	idleBeforeRead  = 300 * time.Millisecond
)

// watch polls until the whole group has reached --to in all partitions, including those of other members, and then
// calls end with errReached. If a topic is deleted meanwhile, it ends the run with that error instead.
func (m *groupConsumer) watch(ctx context.Context, end context.CancelCauseFunc) {
	tick := time.NewTicker(endPollInterval)
	defer tick.Stop()
	for {
		reached := m.reached(ctx)
		if err := m.checkNotDeleted(ctx); err != nil {
			end(err)
			return
		}
		if reached {
			end(errReached)
			return
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// checkNotDeleted returns an error if a topic in which --to was resolved has been deleted. That includes a topic that
// was created again under the same name, in which the resolved offsets mean nothing.
func (m *groupConsumer) checkNotDeleted(ctx context.Context) error {
	for topic, id := range m.ids {
		if info, err := m.client.DescribeTopic(ctx, topic); err == nil && info.ID != id || errors.Is(err, protocol.UnknownTopic) {
			return &protocol.Error{Code: protocol.UnknownTopic, Detail: fmt.Sprintf("topic %s was deleted before group %s reached --to", topic, m.o.group.name)}
		}
	}
	return nil
}

// reached reports whether the group has reached --to in all partitions.
func (m *groupConsumer) reached(ctx context.Context) bool {
	for topic, stops := range m.stops {
		at, err := m.client.Committed(ctx, m.o.group.name, topic)
		if err != nil {
			return false
		}
		for _, s := range at {
			if int(s.Partition) < len(stops) && !m.partitionReached(ctx, topic, s, stops[s.Partition]) {
				return false
			}
		}
	}
	return true
}

// partitionReached reports whether the group has nothing more to read before stop in one partition.
func (m *groupConsumer) partitionReached(ctx context.Context, topic string, s protocol.GroupStart, stop uint64) bool {
	if s.Committed != protocol.NoStop && s.Committed >= stop {
		return true
	}
	// The commit never reaches stop if compaction removed the last messages before it. Finding that out costs a read,
	// so it waits until the member is idle.
	idle := m.c.Now().UnixNano()-m.heard.Load() > int64(idleBeforeRead)
	return idle && !m.hasUnread(ctx, topic, s, stop)
}

// hasUnread reports whether a message remains between the group's position and stop. If the read fails, it assumes that
// one does.
func (m *groupConsumer) hasUnread(ctx context.Context, topic string, s protocol.GroupStart, stop uint64) bool {
	from := protocol.Start
	if s.Committed != protocol.NoStop {
		from = protocol.At(s.Committed)
	}
	for _, err := range m.client.Read(ctx, topic, client.OfPartition(s.Partition), client.From(from), client.Until(protocol.At(stop)), client.MaxRecords(1)) {
		if errors.Is(err, protocol.OffsetOutOfRange) && from != protocol.Start { // retention removed some or all of the range
			s.Committed = protocol.NoStop
			return m.hasUnread(ctx, topic, s, stop)
		}
		return true
	}
	return ctx.Err() != nil
}

// exitError turns the end of the loop into the command's error and exit code, or nil for a requested stop. failed is
// the loop's error. The cause of ctx says whether a timer or --to ended the loop, and parent ends at an interrupt.
func (m *groupConsumer) exitError(ctx, parent context.Context, timeout time.Duration, failed error) error {
	cause := context.Cause(ctx)
	noOwnError := failed == nil || errors.Is(failed, context.Canceled)
	done := cli.Plural(int(m.done), "message")
	belowLimit := m.done < m.o.maxMessages
	switch {
	case !noOwnError:
		return failed
	case errors.Is(cause, protocol.UnknownTopic):
		return cause
	case errors.Is(cause, errReached):
		m.c.Notice("group %s: %v; this member consumed %s", m.o.group.name, errReached, done)
		return nil
	case m.o.maxMessages > 0 && !belowLimit:
		return nil
	case errors.Is(cause, errIdle) && m.link.NoQuorum():
		return errIdleWithoutQuorum
	case disconnected(ctx, m.client, m.link):
		return cli.WithCode(cli.ExitUnreachable, fmt.Errorf("no broker at %s: the connection was lost and not restored within %s; %s before that", m.c.Addr, timeout, done))
	case errors.Is(cause, errIdle) && belowLimit:
		return cli.WithCode(cli.ExitTimeout, fmt.Errorf("%w: %s after %s of %d", errIdle, timeout, done, m.o.maxMessages))
	case errors.Is(cause, errIdle):
		return nil
	case errors.Is(cause, errSilence):
		return cli.WithCode(cli.ExitTimeout, fmt.Errorf("%w: %s of silence after %s", errSilence, timeout, done))
	case parent.Err() != nil && m.o.maxMessages == 0 && m.o.to == "":
		return nil // the normal way to stop a member
	case parent.Err() != nil:
		return fmt.Errorf("interrupted after %s", done)
	}
	return failed
}

// partitionsText names partitions of a topic: orders/0-3,7.
func partitionsText(topic string, partitions []uint32) string {
	text := topic + "/"
	partitions = slices.Sorted(slices.Values(partitions))
	for i := 0; i < len(partitions); {
		last := i
		for last+1 < len(partitions) && partitions[last+1] == partitions[last]+1 {
			last++
		}
		if i > 0 {
			text += ","
		}
		text += fmt.Sprint(partitions[i])
		if last > i {
			text += fmt.Sprint("-", partitions[last])
		}
		i = last + 1
	}
	return text
}
