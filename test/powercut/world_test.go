package powercut

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const second = int64(time.Second)

// The topics of a world.
const (
	jobs  = "jobs"     // durable, a queue, delays, a group, a numbered producer; retention into the archive
	loose = "loose"    // acknowledged as written
	table = "table"    // compacted
	grave = "jobs.dlq" // where dead jobs are
)

// The subscription of jobs, the group that reads jobs and loose, the producer's number, and the
// unsynced bytes at which a flush of loose begins.
const (
	workers     = "workers"
	readers     = "readers"
	producer    = 7
	writeBehind = 32 << 10
)

// world is a whole broker on a disk in memory, with its clients. Everything that is done is drawn from
// the seed, and each step ends when the broker has nothing left to do; so a seed gives the same life
// again, but for the order in which flushes of several logs end.
//
//	step ─▶ broker ─▶ Fault ─▶ Mem          before and behind each operation of the disk the
//	 │                  │       │           camera may take an image of what a power cut at
//	 └─▶ journal ◀──────┴───────┘ camera    this moment would leave, with what is known then
type world struct {
	t       testing.TB
	rng     *rand.Rand
	disk    *vfs.Mem
	fsys    vfs.FS // disk, and what may fail of it
	clock   atomic.Int64
	b       *broker.Broker
	wire    wire
	j       *journal
	w       *partition.Consumer
	values  int
	numbers uint32            // messages of the numbered producer that were answered
	waiting map[string]uint64 // delayed values and their tickets
	leased  []protocol.Grant  // not settled yet
	failed  bool              // something of the disk was made to fail
	made    int               // topics
	step    string            // what is being done
	start   map[string]uint64 // greatest first offsets, by topic

	// Called before each operation of the disk, on its goroutine; may be nil.
	camera func(disk *vfs.Mem, op vfs.Op)
	fail   func(op vfs.Op) error

	refused func() // called when a message was refused; nil = nothing is
}

func newWorld(t testing.TB, seed uint64) *world {
	w := &world{t: t, rng: rand.New(rand.NewPCG(seed, 11)), j: &journal{}, waiting: map[string]uint64{}, start: map[string]uint64{}}
	w.clock.Store(1_800_000_000 * second)
	w.use(vfs.NewMem())
	return w
}

// use makes disk the one that the next broker opens.
func (w *world) use(disk *vfs.Mem) {
	w.disk = disk
	w.fsys = vfs.Fault(disk, func(op vfs.Op) error {
		if w.camera != nil {
			w.camera(disk, op)
		}
		if w.fail == nil {
			return nil
		}
		return w.fail(op)
	})
}

// optionsOf are the options of every broker here. Its own rounds of maintenance never come: those are steps.
func optionsOf(disk vfs.FS, clock *atomic.Int64) broker.Options {
	return broker.Options{FS: disk, Now: clock.Load, Upkeep: 1000 * time.Hour, WriteBehind: writeBehind, WriteBehindInterval: 1000 * time.Hour, CompactRate: -1}
}

func setting(pairs ...uint64) (list protocol.TopicSettings) {
	for i := 0; i < len(pairs); i += 2 {
		list = append(list, protocol.Setting{ID: protocol.SettingID(pairs[i]), Value: pairs[i+1]})
	}
	return list
}

// topics are what a world begins with.
var topics = map[string]protocol.TopicSettings{
	jobs: setting(uint64(protocol.SettingSegmentBytes), 64<<10, uint64(protocol.SettingRetentionBytes), 128<<10, uint64(protocol.SettingRetention), 0,
		uint64(protocol.SettingArchive), 1),
	loose: setting(uint64(protocol.SettingSegmentBytes), 64<<10, uint64(protocol.SettingDurability), uint64(protocol.LevelWritten)),
	table: setting(uint64(protocol.SettingSegmentBytes), 64<<10, uint64(protocol.SettingCleanup), uint64(protocol.CleanupCompact),
		uint64(protocol.SettingMinDirty), 0, uint64(protocol.SettingDeleteRetention), 0),
}

// open opens the broker, and makes what is not there yet. It is false when the disk did not let it.
func (w *world) open() bool {
	b, err := broker.Open(optionsOf(w.fsys, &w.clock))
	if err != nil {
		w.fine(err)
		return false
	}
	w.b, w.w, w.leased = b, nil, nil
	w.serve()
	w.make()
	return true
}

// make makes the topics that are missing.
func (w *world) make() {
	for _, name := range []string{jobs, loose, table} {
		if _, err := w.b.Topic(name); err == nil {
			continue
		}
		if _, err := w.b.Create(name, topics[name]); w.fine(err) {
			w.j.note(fact{kind: factMade, topic: name})
		}
	}
}

// close closes the broker.
func (w *world) close() {
	if w.b != nil {
		w.stopServing()
		w.fine(w.b.Close())
		w.b = nil
	}
}

// fine tells whether err is nil. Where nothing was made to fail it has to be.
func (w *world) fine(err error) bool {
	if err != nil && !w.failed {
		require.NoError(w.t, err, w.step)
	}
	return err == nil
}

// part is the partition of a topic; nil when it cannot be had on a disk that fails.
func (w *world) part(topic string) *broker.Partition {
	tp, err := w.b.Topic(topic)
	if !w.fine(err) {
		return nil
	}
	p, err := tp.Partition(0)
	if !w.fine(err) {
		return nil
	}
	return p
}

// durable returns when the partition is durable up to index.
func durable(p *broker.Partition, index uint64) error {
	woken := make(chan struct{}, 1)
	waiter := &wait.Waiter{Wake: func() { woken <- struct{}{} }}
	for {
		now, err := p.PartLog().DurableIndex()
		if now >= index || err != nil {
			if now >= index {
				err = nil
			}
			return err
		}
		parked, err := p.PartLog().AwaitDurable(waiter, index)
		if err != nil {
			return err
		}
		if parked {
			<-woken
		}
	}
}

// value makes a value that there is once: its number, then filling that the number decides.
func (w *world) value(topic string) string {
	w.values++
	size := 1 + w.rng.IntN(300)
	if w.rng.IntN(6) == 0 {
		size = 8<<10 + w.rng.IntN(16<<10)
	}
	head := fmt.Sprintf("%s.%d.", topic, w.values)
	return head + strings.Repeat(string(rune('a'+w.values%26)), size)
}

// run makes a run of one batch.
func run(t testing.TB, pre protocol.Prelude, keys, values []string) protocol.Run {
	b := protocol.Batch{Prelude: pre}
	for i, v := range values {
		var key, value []byte
		if keys != nil {
			key = []byte(keys[i])
		}
		if v != "" {
			value = []byte(v)
		}
		require.NoError(t, b.Add(key, value, nil))
	}
	r, err := protocol.CheckRun(append([]byte(nil), b.Seal()...), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	return r
}

// refusal tells whether err says for certain that nothing was appended.
func refusal(err error) bool {
	switch code.Of(err).Code {
	case protocol.StorageFailed, protocol.UnknownOutcome:
		return false
	}
	return !errors.Is(err, storage.ErrFailed)
}

// answered notes what became of values that were appended from base on.
func (w *world) answered(topic string, base uint64, keys, values []string, sync bool, err error) {
	if !w.fine(err) {
		if refusal(err) {
			for _, v := range values {
				if v != "" {
					w.j.note(fact{kind: factRefused, topic: topic, value: v})
				}
			}
			if w.refused != nil {
				w.refused()
			}
		}
		return
	}
	kind := factWritten
	if sync {
		kind = factDurable
	}
	for i, v := range values {
		f := fact{kind: kind, topic: topic, offset: base + uint64(i), value: v}
		if keys != nil {
			f.key = keys[i]
		}
		w.j.note(f)
	}
}

// publish sends a few messages to a topic.
func (w *world) publish(topic string, sync bool) {
	level := protocol.LevelWritten
	if sync {
		level = protocol.LevelDurable
	}
	w.post(linkKey{topic, level, 0}, 1+w.rng.IntN(3))()
}

// post sends n messages, and returns a function that waits for their answer.
func (w *world) post(key linkKey, n int) (await func()) {
	l := w.link(key)
	if l == nil {
		return func() {}
	}
	var values []string
	for range n {
		values = append(values, w.value(key.topic))
		w.j.note(fact{kind: factSent, topic: key.topic, value: values[len(values)-1]})
	}
	l.send(run(w.t, protocol.Prelude{}, nil, values))
	return func() {
		base, err := l.ack()
		w.answered(key.topic, base, nil, values, key.level == protocol.LevelDurable, err)
	}
}

// publishTogether has several connections publish to two topics at once, so that they share appends and flushes.
func (w *world) publishTogether() {
	for range 4 {
		var answers []func()
		for i, topic := range []string{jobs, loose, jobs} {
			answers = append(answers, w.post(linkKey{topic, protocol.LevelDurable, i}, 1))
		}
		for _, await := range answers {
			await()
		}
	}
}

// numbered appends the next batch of the numbered producer, and sometimes the one before it again.
func (w *world) numbered() {
	l := w.link(linkKey{jobs, protocol.LevelDurable, 0})
	if l == nil {
		return
	}
	again := w.numbers > 0 && w.rng.IntN(3) == 0
	first := w.numbers
	if again {
		first--
	}
	v := numberedValue(first)
	w.j.note(fact{kind: factSent, topic: jobs, value: v})
	pre := protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: producer, FirstSequence: first}
	l.send(run(w.t, pre, nil, []string{v}))
	base, err := l.ack()
	if err != nil && w.failed {
		return // it may be there; it is sent again
	}
	w.answered(jobs, base, nil, []string{v}, true, err)
	w.numbers = max(w.numbers, first+1)
}

func numberedValue(n uint32) string { return fmt.Sprintf("jobs.number.%d", n) }

// put appends messages with keys, one in five without a value.
func (w *world) put() {
	p := w.part(table)
	if p == nil {
		return
	}
	var keys, values []string
	for range 1 + w.rng.IntN(4) {
		v := w.value(table)
		if w.rng.IntN(5) == 0 {
			v = ""
		}
		keys, values = append(keys, fmt.Sprintf("k%d", w.rng.IntN(12))), append(values, v)
		w.j.note(fact{kind: factSent, topic: table, value: v})
	}
	e := []storage.Entry{{Run: run(w.t, protocol.Prelude{}, keys, values)}}
	end, err := p.Append(e, true)
	if err == nil && !w.fine(durable(p, end.Index)) {
		return
	}
	w.answered(table, e[0].Base, keys, values, true, err)
}

// commit moves the group on, up to the end at most.
func (w *world) commit(topic string) {
	p := w.part(topic)
	if p == nil {
		return
	}
	at, _ := p.Groups().Committed(readers)
	end := p.PartLog().Visible().Offset
	if at >= end {
		return
	}
	at += 1 + w.rng.Uint64N(end-at)
	if w.fine(p.Groups().Commit(context.Background(), readers, at)) {
		w.j.note(fact{kind: factCommitted, topic: topic, key: readers, offset: at})
	}
}

// tend does a round of maintenance: checkpoints, retention, what is to be compacted.
func (w *world) tend() {
	w.b.Tend(context.Background())
	w.b.Compact(context.Background())
}

func (w *world) compact() {
	if p := w.part(table); p != nil && w.fine(p.Compaction().Soon()) {
		w.b.Compact(context.Background())
	}
}

// change makes a topic, or deletes the one that was made last.
func (w *world) change() {
	name := fmt.Sprintf("extra%d", w.made)
	if _, err := w.b.Topic(name); err == nil {
		w.j.note(fact{kind: factDeleting, topic: name})
		if w.fine(w.b.Delete(name)) {
			w.j.note(fact{kind: factDeleted, topic: name})
		}
		return
	}
	w.made++
	name = fmt.Sprintf("extra%d", w.made)
	w.j.note(fact{kind: factDeleting, topic: name}) // it may be there or not
	if _, err := w.b.Create(name, nil); w.fine(err) {
		w.j.note(fact{kind: factMade, topic: name})
	}
}

// pass lets time go by.
func (w *world) pass() {
	w.clock.Add(w.rng.Int64N(20 * second))
	settleDown(w.b)
}

// settleDown lets a broker do what is due, and returns when it rests.
func settleDown(b *broker.Broker) {
	for range 100 {
		synctest.Wait()
		if !b.Tick() {
			break
		}
	}
	b.Bury(context.Background())
	synctest.Wait()
}
