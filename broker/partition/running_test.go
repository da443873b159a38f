package partition

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/jobs"
	"github.com/millrace-mq/millrace/broker/partition/letters"
	"github.com/millrace-mq/millrace/broker/partition/schema"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// idRetention is how long an idle transactional ID is kept.
const idRetention = 2 * time.Hour

// running is a standalone partition with its timers, relays and schedules, in virtual time.
type running struct {
	*testing.T
	p     *Core
	disk  *vfs.Mem
	topic *runningTopic
	stop  func() // ends the background loops

	checkpointBytes int64 // env.Config.CheckpointBytes of the next start

	clockStep atomic.Int64          // how far the clock has been set
	outage    atomic.Pointer[error] // the answer to shares and occurrences that it sends; nil = they arrive
	peer      *running              // receives its shares and dead letters
}

// runningTopic is a topic with one partition.
type runningTopic struct {
	plainTopic
	r      *running
	id     uint64
	schema *schema.Schema
}

func (t *runningTopic) ID() uint64                         { return t.id }
func (t *runningTopic) Name() string                       { return fmt.Sprint("topic", t.id) }
func (t *runningTopic) Schema() *schema.Schema             { return t.schema }
func (*runningTopic) PartitionCount() uint32               { return 1 }
func (*runningTopic) MayHaveTransactions() bool            { return true }
func (*runningTopic) ShareMark(uint32) string              { return "" }
func (*runningTopic) DeadLetterMark(string, uint32) uint64 { return 0 }
func (*runningTopic) Wants(protocol.Headers) bool          { return true }
func (*runningTopic) FilterHeaders() []string              { return nil }
func (*runningTopic) DiscardsBacklog(uint32, string) bool  { return false }
func (*runningTopic) FilterOutdated(uint32, string) bool   { return false }
func (*runningTopic) CompleteSubscriptions(*Core) error    { return nil }

func (t *runningTopic) AppendOccurrences(ctx context.Context, _ uint32, frames []byte) error {
	if err := t.r.outage.Load(); err != nil {
		return *err
	}
	return t.r.p.cron.AppendOccurrences(ctx, frames)
}

func (t *runningTopic) DeadLetterTopic(context.Context, string) (letters.Topic, error) {
	return peerLetters{t.r.peer}, nil
}

func (t *runningTopic) FindLetterPage(context.Context, string, *letters.PageQuery) (letters.Page, error) {
	return letters.Page{}, nil
}

func (t *runningTopic) Restored(uint32) (int64, uint32) { return 0, 0 }

func (t *runningTopic) LetterFate(ctx context.Context, _ string, d jobs.Death) (jobs.LetterFate, error) {
	if err := t.r.outage.Load(); err != nil {
		return jobs.LetterFate{}, *err
	}
	return t.r.peer.p.jobs.FindLetterFate(ctx, d)
}

// peerLetters is a partition as a dead-letter topic.
type peerLetters struct{ r *running }

func (l peerLetters) ID() uint64    { return l.r.topic.id }
func (peerLetters) Partitions() int { return 1 }

func (l peerLetters) End(context.Context, uint32) (uint64, error) {
	return l.r.p.partLog.Visible().Offset, nil
}

func (l peerLetters) Find(ctx context.Context, _ uint32, q *letters.LetterQuery) ([]uint64, error) {
	return l.r.p.letterReceiver.Find(ctx, q)
}

func (l peerLetters) Append(ctx context.Context, _ uint32, q *letters.LetterQuery, frames []byte) (bool, error) {
	return l.r.p.letterReceiver.Append(ctx, q, frames)
}

// withRunning runs a test with a partition that has a peer.
func withRunning(t *testing.T, test func(r *running), settings ...protocol.Setting) {
	synctest.Test(t, func(t *testing.T) {
		r, peer := newRunning(t, 1, settings), newRunning(t, 2, nil)
		r.peer, peer.peer = peer, r
		test(r)
	})
}

// withInterruptions runs a test for each way in which a partition can come by its state.
func withInterruptions(t *testing.T, test func(r *running, interrupt func(*running)), settings ...protocol.Setting) {
	for name, interrupt := range map[string]func(*running){"running": func(*running) {}, "crash": (*running).crash, "restart": (*running).restart} {
		t.Run(name, func(t *testing.T) {
			withRunning(t, func(r *running) { test(r, interrupt) }, settings...)
		})
	}
}

func newRunning(t *testing.T, id uint64, settings protocol.TopicSettings) *running {
	s, err := catalog.SettingsOf(settings, nil)
	require.NoError(t, err)
	s.Partitions = 1
	r := &running{T: t, disk: vfs.NewMem()}
	r.topic = &runningTopic{plainTopic: plainTopic{settings: s}, r: r, id: id}
	require.NoError(t, r.open())
	return r
}

func (r *running) now() int64 { return time.Now().UnixNano() + r.clockStep.Load() }

// open starts a new broker on the disk.
func (r *running) open() error {
	steady := func() int64 { return time.Now().UnixNano() }
	store, err := storage.OpenStore(r.disk, storage.StoreOptions{Now: r.now})
	require.NoError(r, err)
	rt := NewRuntime(env.Config{Store: store, Now: r.now, Clock: env.NewWallClock(r.now, steady), Time: clusterapi.OwnClock(r.now, steady), Log: slog.New(slog.DiscardHandler),
		CheckpointBytes: r.checkpointBytes,
		CompactRate:     func() int64 { return -1 },
		IDRetention:     func() time.Duration { return idRetention },
		Held:            func() (partitions, bytes uint64) { return 0, 0 }})
	p := New(rt, r.topic, 0, 0)
	log, _, err := store.OpenLog("p", p.partLog.LogOptions(&r.topic.settings))
	require.NoError(r, err)
	if err := p.Open(log, &r.topic.settings); err != nil {
		require.NoError(r, store.Close())
		return err
	}
	r.p = p

	ctx, cancel := context.WithCancel(context.Background())
	var loops sync.WaitGroup
	loops.Go(func() { rt.Relays.Run(ctx, r.relay) })
	for _, run := range []func(context.Context){rt.Timers.Run, rt.Cron.Run, rt.RunBackfills, rt.DeadLetters.Run, rt.Compactor.Run} {
		loops.Go(func() { run(ctx) })
	}
	r.stop = sync.OnceFunc(func() {
		cancel()
		loops.Wait()
		require.NoError(r, p.Close(code.ErrDeleted))
		require.NoError(r, store.Close())
	})
	r.Cleanup(r.stop)
	synctest.Wait()
	return nil
}

func (r *running) relay(ctx context.Context, _ txn.Target, d *txn.Delivery) error {
	if err := r.outage.Load(); err != nil {
		return *err
	}
	return r.peer.p.transactions.Receive(ctx, d)
}

// kill stops the broker without a new checkpoint.
func (r *running) kill() {
	synctest.Wait()
	require.NoError(r, r.p.log.Sync(r.Context()))
	r.disk = r.disk.CrashClean()
	r.stop()
}

// crash continues from the log.
func (r *running) crash() {
	r.kill()
	require.NoError(r, r.open())
}

// restart continues from a checkpoint.
func (r *running) restart() {
	synctest.Wait()
	require.NoError(r, r.p.checkpoints.Save(true))
	r.crash()
}

// lose damages the frame at an index, in a sealed segment, and crashes.
func (r *running) lose(index uint64) {
	require.NoError(r, r.p.log.Seal())
	damageFrame(r.T, r.p, r.disk, index)
	r.crash()
}

// pass lets time pass, and waits for the work that is due.
func (r *running) pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (r *running) beginOutage(err error) { r.outage.Store(&err) }

// endOutage also waits for the next retry.
func (r *running) endOutage() {
	r.outage.Store(nil)
	r.pass(env.RetryPause)
}

func (r *running) maintain() {
	require.NoError(r, r.p.Maintain(r.Context()))
	synctest.Wait()
}

func (r *running) requireDurable() {
	r.Helper()
	require.Equal(r, r.p.log.Written().Index, r.p.log.Durable().Index)
}

func (r *running) publish(keys ...string) { publishKeys(r.T, r.p, 1, keys...) }

// end is the number of messages that the partition has stored.
func (r *running) end() int { return int(r.p.log.Written().Offset) }

// addQueue creates a queue that begins at the first message.
func (r *running) addQueue(generation uint32, spec protocol.SubscriptionSpec) {
	spec.DeadLetter = cmp.Or(spec.DeadLetter, protocol.NoDeadLetter)
	_, err := r.p.ApplySubscription(&protocol.SubscriptionRecord{Action: protocol.SubscriptionCreated, Generation: generation, Spec: spec})
	require.NoError(r, err)
	synctest.Wait()
}

// unsettled lists the offsets that a queue has not finished.
func (r *running) unsettled(queue string) (offsets []int) {
	reply, err := r.p.Peek(&protocol.Peek{Name: queue})
	require.NoError(r, err)
	for _, it := range reply.Items {
		offsets = append(offsets, int(it.Offset))
	}
	return offsets
}

// act applies an operator's action to messages of a queue.
func (r *running) act(op protocol.Opcode, queue string, offsets ...uint64) []jobwire.Item {
	report, err := r.p.Act(r.Context(), op, &jobwire.Selection{Name: queue, Offsets: offsets}, "admin")
	require.NoError(r, err)
	synctest.Wait()
	return report.Items
}

// testWorker is a consumer that counts how often it is woken.
type testWorker struct {
	*Consumer
	r     *running
	reply protocol.QueueSubscribeReply
	woken atomic.Int64
}

func (r *running) join(generation uint32, o ConsumerOptions) *testWorker {
	w := &testWorker{r: r}
	o.Consumer, o.Wake = cmp.Or(o.Consumer, 1), func() { w.woken.Add(1) }
	var err error
	w.Consumer, w.reply, err = r.p.Consume(context.Background(), generation, &protocol.SubscriptionSpec{}, o)
	require.NoError(r, err)
	return w
}

// take leases the next message.
func (w *testWorker) take() protocol.Grant {
	w.r.Helper()
	grants, _, err := w.Lease(1, nil)
	require.NoError(w.r, err)
	require.Len(w.r, grants, 1)
	return grants[0]
}

// idle finds nothing to lease, and begins to wait.
func (w *testWorker) idle() {
	w.r.Helper()
	grants, _, err := w.Lease(1, nil)
	require.NoError(w.r, err)
	require.Empty(w.r, grants)
	synctest.Wait()
	w.woken.Store(0)
}

// try settles one message, and reports whether that was accepted. A nack waits for an hour.
func (w *testWorker) try(verb protocol.SettleVerb, g protocol.Grant, reason string) bool {
	it := protocol.SettleItem{Verb: verb, Lease: g.Lease, Base: g.Base, Records: 1, Reason: reason}
	if verb == protocol.SettleNack {
		it.Millis = uint32(time.Hour.Milliseconds())
	}
	var reply protocol.SettleReply
	_, err := w.Settle([]protocol.SettleItem{it}, &reply)
	require.NoError(w.r, err)
	synctest.Wait()
	return len(reply.Refused) == 0
}

// finish leases the next message and settles it.
func (w *testWorker) finish(verb protocol.SettleVerb, reason string) {
	w.r.Helper()
	require.True(w.r, w.try(verb, w.take(), reason))
}
