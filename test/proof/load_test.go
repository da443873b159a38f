package proof

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// topic describes a topic of the load. Segments are small, so that they roll, are copied and need disk space.
type topic struct {
	name       string
	partitions int
	segment    int64
}

var (
	events  = topic{"bulk", 4, 1 << 20}     // two producers, a reader and a group of three
	jobs    = topic{"tasks", 2, 128 << 10}  // a producer and three queues with two consumers each
	later   = topic{"later", 2, 64 << 10}   // delayed messages, some of them cancelled
	marks   = topic{"marks", 2, 1024 << 20} // its committed offsets are the registers
	results = topic{"copies", 2, 128 << 10} // transactions copy each job to every partition
	topics  = []topic{events, jobs, later, marks, results}
)

const (
	tick        = 100 * time.Millisecond
	payloadSize = 64
	lifetime    = 24 * time.Hour // the retention, the TTL and the longest delay; only a wrong clock reaches it
	markCount   = 100_000        // limits the writes to a register, because an offset past the end is refused
)

// transacting is the queue whose workers ack in transactions.
const transacting = "transacting"

// A message's value is a letter for its sender and the time of sending. Its payload repeats the value.
func valueOf(sender byte, sent time.Duration) string {
	return string(sender) + strconv.FormatInt(int64(sent), 36)
}

func sentAt(value string) time.Duration {
	sent, _ := strconv.ParseInt(value[min(1, len(value)):], 36, 64) // the checks report a wrong value
	return time.Duration(sent)
}

func payloadOf(value string) string {
	return strings.Repeat(value+" ", payloadSize/(len(value)+1)+1)[:payloadSize]
}

// valueIn returns the whole payload if it is not intact.
func valueIn(r *client.Record) string {
	payload := string(r.Value)
	if value, _, _ := strings.Cut(payload, " "); payload == payloadOf(value) {
		return strings.Clone(value)
	}
	return payload
}

// load runs the simulation's workloads against a cluster. Beside them it keeps every partition of its own topics busy
// with streams, a group, queues, transactions, delays and registers. Those show its availability, and the model
// judges them too.
type load struct {
	*cluster
	shared   *workload.Test
	progress progress
	clients  int
	acked    atomic.Int64
	budget   atomic.Int64  // if not 0, the producers slow down to a tenth beyond this many messages
	failed   atomic.Int64  // publishes that ended in an error
	copies   atomic.Uint64 // messages read from results

	sending, receiving         context.Context
	stopSending, stopReceiving context.CancelFunc
	senders, receivers         sync.WaitGroup

	mu        sync.Mutex
	numbers   map[sentValue]int // in the history of its topic
	streams   map[topic]*model.Stream
	reads     map[topic][]reading
	group     model.Group
	queues    map[string]*model.DrainedQueue
	delays    model.JobTopic
	skews     []skew
	registers [][]model.OffsetAccess
	windows   []model.MaskedFault // in which all work must go on
}

// sentValue identifies a message.
type sentValue struct {
	topic topic
	value string
}

// reading is a message that the reader of its topic got.
type reading struct {
	model.Entry
	value string
	at    time.Duration
}

// skew is a period in which a node's clock was wrong.
type skew struct {
	model.Period
	ahead time.Duration
}

// entry identifies a value among those that were sent to a topic. While the load runs, the caller must hold mu.
func (l *load) entry(sentTo topic, at model.Address, value string) model.Entry {
	number, sent := l.numbers[sentValue{sentTo, value}]
	return model.Entry{Address: at, Number: number, Intact: sent}
}

func addressOf(r *client.Record) model.Address {
	return model.Address{Partition: r.Partition, Offset: r.Offset}
}

func countsOf(c protocol.QueueCounts) model.Counts {
	return model.Counts{Accepted: int(c.Accepted), Unsettled: int(c.Ready + c.Leased + c.Retrying), Acked: int(c.Acked), Dead: int(c.Dead), Expired: int(c.Expired)}
}

// startLoad publishes about rate messages per second.
func startLoad(c *cluster, rate int) *load {
	l := &load{
		cluster:   c,
		progress:  progress{now: c.now, pulses: map[activity]*pulse{}},
		numbers:   map[sentValue]int{},
		streams:   map[topic]*model.Stream{events: {Conditions: model.RealFaults()}, jobs: {Conditions: model.RealFaults()}},
		reads:     map[topic][]reading{},
		group:     model.Group{Conditions: model.RealFaults()},
		queues:    map[string]*model.DrainedQueue{},
		registers: make([][]model.OffsetAccess, marks.partitions),
	}
	l.sending, l.stopSending = context.WithCancel(c.t.Context())
	l.receiving, l.stopReceiving = context.WithCancel(c.t.Context())
	defer c.t.Cleanup(func() { l.senders.Wait(); l.receivers.Wait() })
	for _, t := range topics {
		c.topic(t.name, t.partitions, client.TopicSegmentBytes(t.segment), client.TopicRetention(lifetime), client.TopicTTL(lifetime))
	}
	perTick := max(1, rate/int(time.Second/tick))
	l.commitOffsets()
	l.work("default", false)
	l.work("committed", true)
	l.work(transacting, false)
	l.followResults()
	l.produce(events, 'a', perTick*48/100)
	l.produce(events, 'b', perTick*48/100)
	l.produce(jobs, 'j', perTick*4/100)
	l.follow(events)
	l.consume()
	l.delay()
	l.delayLong()
	l.follow(later)
	l.shared = startSharedLoad(c)
	l.awaitProgress()
	c.settle()
	l.progress.takeGaps()
	return l
}

// startSharedLoad starts the simulation's clients with the queue rules, cleanup and commits that the other load lacks.
func startSharedLoad(c *cluster) *workload.Test {
	return workload.StartTest(c.t, workload.TestOptions{
		Seed:      *seed,
		Brokers:   workload.Brokers{Addrs: strings.Split(c.addrs(0), ","), Dial: new(net.Dialer).DialContext},
		Workloads: []string{"jobs", "streams", "groups", "cleanup"},
		With: []string{"routing", "work.fair", "work.settle_NACKED", "work.settle_SNOOZED", "work.settle_DYING",
			"streams.batches", "groups.commits=atomic", "states.cleanup=compact", "cleanup.compactions"},
		Stalls: true,
	})
}

// awaitProgress waits until every activity has completed an operation that began after this call.
func (l *load) awaitProgress() time.Duration {
	l.t.Helper()
	began := l.now()
	var last error
	await(l.t, "progress", func() error {
		l.requireAlive()
		err := l.progress.since(began)
		if err != nil && l.now()-began > time.Second && (last == nil || err.Error() != last.Error()) {
			last = err
			l.note("%v", err)
		}
		return err
	})
	took := l.now() - began
	l.note("progress after %v", took.Round(time.Millisecond))
	return took
}

// nextClient spreads the clients over the nodes. Every third has its requests forwarded instead of routing them.
func (l *load) nextClient() *client.Client {
	l.clients++
	if l.clients%3 == 0 {
		return l.open(l.addrs(l.clients/3), client.Routing(false))
	}
	return l.client(l.clients)
}

func (l *load) locked(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
}

// repeat calls step once per tick, and then end, if it is not nil.
func (l *load) repeat(step func(i int), end func()) {
	l.senders.Go(func() {
		ticker := time.NewTicker(tick)
		defer ticker.Stop()
		for i := 0; l.sending.Err() == nil; i++ {
			step(i)
			<-ticker.C
		}
		if end != nil {
			end()
		}
	})
}

// ended reports whether a consumer's loop has ended. Any error but the end of the load fails the test.
func (l *load) ended(consumer string, err error) bool {
	if err != nil && l.receiving.Err() == nil {
		l.note("%s ended: %v", consumer, err)
		l.t.Errorf("%s ended: %v", consumer, err)
	}
	return err != nil
}

func (l *load) producer() (p *client.Producer, flush func()) {
	p, err := l.nextClient().NewProducer()
	require.NoError(l.t, err)
	return p, func() { _ = p.Close(l.t.Context()) } // every message has a callback
}

// outcome counts the result of a publish.
func (l *load) outcome(err error) model.Outcome {
	if err == nil {
		l.acked.Add(1)
		return model.Done
	}
	if l.failed.Add(1)%1000 == 1 {
		l.note("a publish failed: %v", err)
	}
	if errors.Is(err, protocol.UnknownOutcome) {
		return model.Unknown
	}
	return model.Refused
}

func (l *load) produce(t topic, sender byte, perTick int) {
	p, flush := l.producer()
	done, s := l.progress.expect(publishing+string(sender), t.partitions), l.streams[t]
	producer := &model.Producer{Label: string(sender), Idempotent: true, Retries: true}
	var count int
	var last time.Duration
	l.repeat(func(int) {
		n := perTick
		if budget := l.budget.Load(); budget != 0 && l.acked.Load() > budget {
			n /= 10
		}
		for range max(n, t.partitions) {
			last = max(last+1, l.now())
			partition, value := uint32(count%t.partitions), valueOf(sender, last)
			count++
			// Every confirmed message must survive, even while its topic has one replica.
			sent := &model.Send{Call: model.Call{Start: last}, Producer: producer, Pinned: true, Address: model.Address{Partition: partition}, Reached: model.LevelQuorum}
			l.locked(func() {
				sent.Number = len(s.Sends)
				s.Sends = append(s.Sends, sent)
				l.numbers[sentValue{t, value}] = sent.Number
			})
			answer := func(ack client.Ack, err error) {
				l.locked(func() {
					sent.End, sent.Outcome, sent.Offset, sent.Located = l.now(), l.outcome(err), ack.Offset, err == nil
				})
				if err == nil {
					done(partition, sent.Start)
				}
			}
			m := client.Message{Topic: t.name, Partition: client.Partition(partition), Value: []byte(payloadOf(value))}
			if err := p.AsyncContext(l.t.Context(), m, answer); err != nil {
				answer(client.Ack{}, err)
			}
		}
	}, flush)
}

func (l *load) follow(t topic) {
	name := "reader of " + t.name
	cl, done := l.nextClient(), l.progress.expect(name, t.partitions)
	l.receivers.Go(func() {
		for r, err := range cl.Read(l.receiving, t.name, client.From(protocol.Start)) {
			if l.ended(name, err) {
				return
			}
			value, at := valueIn(r), l.now()
			l.locked(func() { l.reads[t] = append(l.reads[t], reading{l.entry(t, addressOf(r), value), value, at}) })
			done(r.Partition, sentAt(value))
		}
	})
}

// commitPause is the time between a member's explicit commits. A member that committed a fixed share of its batches
// would never catch up on a machine whose commits are slow.
const commitPause = 50 * time.Millisecond

// consume runs a group that commits automatically, and also waits for the commits of some batches.
func (l *load) consume() {
	done := l.progress.expect("group", events.partitions)
	for i := range 3 {
		member := &model.Member{Name: fmt.Sprint("member ", i), Left: model.Never}
		turns := make([]int, events.partitions) // guarded by mu
		countTurn := func(_ string, partitions []uint32) {
			for _, partition := range partitions {
				l.locked(func() { turns[partition]++ })
			}
		}
		g, err := l.nextClient().JoinGroup("audit", []string{events.name}, client.WithGroupHooks(client.GroupHooks{Assigned: countTurn}))
		require.NoError(l.t, err)
		l.receivers.Go(func() {
			var lastCommit time.Time
			for b, err := range g.Batches(l.receiving) {
				if l.ended("a group member", err) {
					return
				}
				batch := &model.Batch{Member: member, Partition: b.Partition(), Epoch: b.Epoch(), First: b.First(), At: l.now()}
				var value string
				l.locked(func() {
					batch.Turn = turns[batch.Partition]
					for r := range b.Records() {
						value = valueIn(r)
						batch.Entries = append(batch.Entries, l.entry(events, addressOf(r), value))
					}
				})
				if len(batch.Entries) == 0 {
					continue
				}
				commit := &model.Commit{Call: model.Call{Start: l.now()}, Address: model.Address{Partition: batch.Partition, Offset: b.End()}, Batch: batch}
				if time.Since(lastCommit) >= commitPause {
					if b.Commit(l.receiving) == nil {
						commit.End, commit.Outcome = l.now(), model.Done
					}
					lastCommit = time.Now()
				}
				l.locked(func() {
					l.group.Batches, l.group.Commits = append(l.group.Batches, batch), append(l.group.Commits, commit)
				})
				done(batch.Partition, sentAt(value))
			}
		})
	}
}

// work runs a queue whose consumers ack most jobs, nack some once and dead-letter others.
func (l *load) work(name string, leaseCommitted bool) {
	h, done := &model.DrainedQueue{LeaseCommitted: leaseCommitted}, l.progress.expect("queue "+name, jobs.partitions)
	l.queues[name] = h
	l.topic(name+"-letters", 1)
	opts := []client.QueueOption{client.DeadLetters(name + "-letters"), client.MaxAttempts(0), client.Visibility(5 * time.Second)}
	if leaseCommitted {
		opts = append(opts, client.LeaseCommitted())
	}
	for range 2 {
		cl := l.nextClient()
		p, err := cl.NewProducer()
		require.NoError(l.t, err)
		q, err := cl.Queue(jobs.name, name, opts...)
		require.NoError(l.t, err)
		l.receivers.Go(func() {
			l.ended("a worker", q.Work(l.receiving, 8, func(_ context.Context, d *client.Delivery) error {
				var job model.Entry
				l.locked(func() { job = l.entry(jobs, addressOf(&d.Record), valueIn(&d.Record)) })
				settlement := new(model.Settlement)
				got := &model.Delivery{Address: job.Address, Number: job.Number, Intact: job.Intact, Attempt: d.Attempt, At: l.now(), Settlement: settlement}
				answer := func(err error) {
					if err == nil {
						settlement.Outcome = model.Done
						done(got.Partition, got.At)
					}
					l.locked(func() { h.Deliveries = append(h.Deliveries, got) })
				}
				var err error
				switch {
				case d.Offset%101 == 0:
					settlement.Kind, err = model.Dying, d.Dead(l.receiving, "poison")
				case d.Offset%37 == 0 && d.Attempt == 1:
					settlement.Kind, err = model.Nacked, d.NackIn(l.receiving, tick, "once")
				case name == transacting:
					settlement.Kind, err = model.Acked, d.AckAndSendAtomic(l.receiving, p, resultsOf(d)...)
				default:
					settlement.Kind = model.Acked
					if err = d.AckAsync(answer); err == nil {
						return nil
					}
				}
				answer(err)
				return err // a nack, if the broker refused the settlement
			}))
		})
	}
}

// resultsOf returns a copy of a job for each partition of results. Its key is the job's partition.
func resultsOf(d *client.Delivery) (list []client.Message) {
	for partition := range uint32(results.partitions) {
		list = append(list, client.Message{Topic: results.name, Partition: client.Partition(partition), Key: []byte{byte(d.Partition)}, Value: d.Value})
	}
	return list
}

// followResults watches every pair of source and target, because a transaction succeeds once it is decided, even if
// its messages do not arrive.
func (l *load) followResults() {
	var done []func(uint32, time.Duration)
	for source := range jobs.partitions {
		done = append(done, l.progress.expect(fmt.Sprintf("transactions from %s/%d to %s", jobs.name, source, results.name), results.partitions))
	}
	cl := l.nextClient()
	l.receivers.Go(func() {
		for r, err := range cl.Read(l.receiving, results.name, client.From(protocol.Start)) {
			if l.ended("the reader of "+results.name, err) {
				return
			}
			l.copies.Add(1)
			done[r.Key[0]](r.Partition, sentAt(valueIn(r)))
		}
	})
}

// delay sends one message to each partition per tick, due in 50 ms to 3 s, and cancels every fifth.
func (l *load) delay() {
	p, flush := l.producer()
	cl := l.nextClient()
	l.repeat(func(i int) {
		for partition := range uint32(later.partitions) {
			sent, message := l.newDelayed('d', partition, []time.Duration{50, 3000, 50, 700}[i%4]*time.Millisecond)
			answer := func(ack client.Ack, err error) {
				sent.Outcome = l.outcome(err)
				if err == nil && i%5 == 0 && ack.Scheduled() {
					l.senders.Go(func() { _ = l.cancel(cl, sent, ack) }) // the history has the outcome
				}
			}
			if err := p.AsyncContext(l.t.Context(), message, answer); err != nil {
				answer(client.Ack{}, err)
			}
		}
	}, flush)
}

// newDelayed adds a delayed message to the history.
func (l *load) newDelayed(sender byte, partition uint32, delay time.Duration) (*model.Publish, client.Message) {
	now := time.Now()
	start := now.Sub(l.began)
	value := valueOf(sender+byte(partition), start)
	sent := &model.Publish{Call: model.Call{Start: start}, Address: model.Address{Partition: partition}, Due: start + delay - time.Millisecond} // due times are rounded
	l.locked(func() {
		sent.Number = len(l.delays.Publishes)
		l.delays.Publishes = append(l.delays.Publishes, sent)
		l.numbers[sentValue{later, value}] = sent.Number
	})
	return sent, client.Message{Topic: later.name, Partition: client.Partition(partition), Value: []byte(payloadOf(value)), DeliverAt: now.Add(delay)}
}

// cancel cancels a delayed message, and records the outcome.
func (l *load) cancel(cl *client.Client, sent *model.Publish, ack client.Ack) error {
	sent.Change = &model.DelayChange{Due: model.Never}
	cancelled, err := cl.CancelScheduled(l.t.Context(), later.name, sent.Address.Partition, ack.Ticket)
	if cancelled {
		sent.Change.Outcome = model.Done
	} else if err == nil {
		sent.Change.Outcome = model.Refused
	}
	return err
}

// delayLong keeps a message waiting in each partition until the load ends.
func (l *load) delayLong() {
	p, flush := l.producer()
	defer flush()
	for partition := range uint32(later.partitions) {
		sent, message := l.newDelayed('l', partition, lifetime)
		ack, err := p.Send(l.t.Context(), message)
		require.NoError(l.t, err)
		sent.Outcome = model.Done
		l.senders.Go(func() {
			<-l.sending.Done()
			if err := l.cancel(l.admin, sent, ack); sent.Change.Outcome != model.Done && l.t.Context().Err() == nil {
				l.t.Errorf("the message that was delayed by %v in partition %d is not waiting any more: %v", lifetime, partition, err)
			}
		})
	}
}

// commitOffsets writes and reads committed offsets with one client per node, which knows only that node's address.
// Some of them therefore keep asking a deposed leader.
func (l *load) commitOffsets() {
	p, flush := l.producer()
	for partition := range uint32(marks.partitions) {
		var b client.Batch
		for range markCount {
			require.NoError(l.t, b.Add(nil, nil))
			if b.Len() == markCount/10 {
				_, err := p.SendBatch(l.t.Context(), marks.name, partition, &b)
				require.NoError(l.t, err)
				b.Reset()
			}
		}
	}
	flush()
	done := l.progress.expect("commit", marks.partitions)
	var last atomic.Uint64
	for _, n := range l.members() {
		cl := n.pinned()
		l.repeat(func(int) {
			ctx, cancel := context.WithTimeout(l.sending, 2*time.Second)
			defer cancel()
			partition, a := rand.N(uint32(marks.partitions)), model.OffsetAccess{Call: model.Call{Start: l.now()}}
			if rand.N(2) == 0 {
				a.In = last.Add(1)
				if cl.CommitGroup(ctx, "register", marks.name, map[uint32]uint64{partition: a.In}) == nil {
					a.End, a.Outcome = l.now(), model.Done
					done(partition, a.Start)
				}
			} else if got, err := cl.Committed(ctx, "register", marks.name, partition); err == nil {
				a.End, a.Outcome = l.now(), model.Done
				if got[0].Committed != protocol.NoStop {
					a.Out = got[0].Committed
				}
			}
			l.locked(func() { l.registers[partition] = append(l.registers[partition], a) })
		}, nil)
	}
}

// drained returns nil once the delays have fired, the queues are empty, and the group and readers are at the end.
func (l *load) drained() error {
	ctx := l.t.Context()
	if s, err := l.admin.ScheduleStats(ctx, later.name); err != nil || s.Waiting > 0 {
		return fmt.Errorf("%d delayed messages wait: %v", s.Waiting, err)
	}
	for name, q := range l.queues {
		info, err := l.admin.DescribeSubscription(ctx, jobs.name, name)
		if q.Counts = countsOf(info.Counts); err != nil || q.Counts.Unsettled > 0 {
			return fmt.Errorf("queue %s: %+v: %v", name, q.Counts, err)
		}
	}
	if got, want := l.copies.Load(), uint64(l.queues[transacting].Counts.Acked*results.partitions); got < want {
		return fmt.Errorf("%d of the %d messages of transactions have arrived", got, want)
	}
	committed, err := l.admin.Committed(ctx, "audit", events.name)
	if err != nil {
		return err
	}
	for _, t := range []topic{events, later} {
		ends, err := l.admin.Offsets(ctx, t.name, protocol.End)
		if err != nil {
			return err
		}
		var stored, read uint64
		for i, p := range ends {
			stored += p.End
			if t == events && committed[i].Committed != p.End {
				return fmt.Errorf("the group is at %+v, not at %+v", committed[i], p)
			}
		}
		l.locked(func() { read = uint64(len(l.reads[t])) })
		if read < stored {
			return fmt.Errorf("the reader of %s has %d of %d messages", t.name, read, stored)
		}
	}
	return nil
}
