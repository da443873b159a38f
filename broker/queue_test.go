package broker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const second = int64(time.Second)

// at makes options with a clock that the test sets; the broker's own goroutines see it too.
func at(disk vfs.FS, c *clock) Options {
	if c.ns.Load() == 0 {
		c.ns.Store(1_800_000_000 * second)
	}
	return Options{FS: disk, Now: c.now, Upkeep: time.Hour}
}

// group is a subscription with settings given in pairs.
func group(name string, settings ...uint64) *protocol.SubscriptionSpec {
	s := &protocol.SubscriptionSpec{Name: name, From: protocol.Start}
	for i := 0; i < len(settings); i += 2 {
		s.Settings = append(s.Settings, protocol.Setting{ID: protocol.SettingID(settings[i]), Value: settings[i+1]})
	}
	return s
}

// bells counts how often consumers were woken.
type bells struct{ n atomic.Int64 }

func consume(t testing.TB, p *Partition, spec *protocol.SubscriptionSpec, number uint64) (*partition.Consumer, *bells) {
	t.Helper()
	var b bells
	c, _, err := p.Consume(context.Background(), spec, partition.ConsumerOptions{Create: true, Consumer: number,
		Holder: "w" + strconv.FormatUint(number, 10), Wake: func() { b.n.Add(1) }})
	require.NoError(t, err)
	return c, &b
}

func lease(t testing.TB, c *partition.Consumer, credit int) []protocol.Grant {
	t.Helper()
	g, _, err := c.Lease(credit, nil)
	require.NoError(t, err)
	return g
}

// offsets are the messages of grants, one by one.
func offsets(grants []protocol.Grant) (list []uint64) {
	for i := range grants {
		for o := grants[i].Base; o < grants[i].End(); o++ {
			list = append(list, o)
		}
	}
	return list
}

func settle(t testing.TB, c *partition.Consumer, verb protocol.SettleVerb, g protocol.Grant, millis uint32) {
	t.Helper()
	var reply protocol.SettleReply
	index, err := c.Settle([]protocol.SettleItem{{Verb: verb, Lease: g.Lease, Base: g.Base, Records: g.Records, Millis: millis, Reason: "because"}}, &reply)
	require.NoError(t, err)
	require.Empty(t, reply.Refused)
	require.NoError(t, partition.OfConsumer(c).PartLog().WaitDurable(context.Background(), index))
}

func account(t testing.TB, p *Partition, name string) protocol.QueueCounts {
	t.Helper()
	info, err := p.topic.Subscription(&protocol.SubscriptionName{Name: name})
	require.NoError(t, err)
	require.True(t, info.Counts.Balanced() && info.Counts.Filtered() == 0, "%+v", info.Counts)
	return info.Counts
}

func inLane(t testing.TB, lane protocol.Lane, values ...string) []storage.Entry {
	t.Helper()
	b := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagLane, Lane: lane}}
	for _, v := range values {
		require.NoError(t, b.Add(nil, []byte(v), nil))
	}
	run, err := protocol.CheckRun(append([]byte(nil), b.Seal()...), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	return []storage.Entry{{Run: run}}
}

// until calls f until it is true: for what the broker's goroutines do.
func until(t testing.TB, what string, f func() bool) {
	t.Helper()
	require.Eventually(t, f, 2*time.Minute, time.Millisecond, what)
}

// Guarantee: a job is delivered until it is settled.
func TestEverySubscriptionGetsEveryMessage(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t")
	publish(t, p, "a", "b", "c")
	x, _ := consume(t, p, group("x"), 1)
	y, _ := consume(t, p, group("y"), 2)
	gx, gy := lease(t, x, 10), lease(t, y, 10)
	require.Equal(t, []uint64{0, 1, 2}, offsets(gx))
	require.Equal(t, []uint64{0, 1, 2}, offsets(gy), "one group holding a message hides it from no other")
	settle(t, x, protocol.SettleAck, gx[0], 0)
	require.Equal(t, protocol.QueueCounts{Accepted: 3, Acked: 3}, account(t, p, "x"))
	require.Equal(t, protocol.QueueCounts{Accepted: 3, Leased: 3}, account(t, p, "y"))
	require.Equal(t, []string{"a", "b", "c"}, contents(t, p), "the stream still has them")
}

// Guarantee: a job gets its attempts, each after its backoff.
func TestNackedMessageComesBackAfterItsPauseAndNotBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c clock
		b := open(t, at(vfs.NewMem(), &c))
		p := obtain(t, b, "t")
		publish(t, p, "a", "b")
		w, rung := consume(t, p, group("g"), 1)
		g := lease(t, w, 10)
		one, two := g[0], g[0]
		one.Records, two.Base, two.Records = 1, 1, 1
		settle(t, w, protocol.SettleNack, one, 2000)
		settle(t, w, protocol.SettleNack, two, 100)
		require.Equal(t, protocol.QueueCounts{Accepted: 2, Retrying: 2}, account(t, p, "g"))
		require.Empty(t, lease(t, w, 10))
		c.ns.Add(second / 10)
		until(t, "the short pause does not wait behind the long one", func() bool { return rung.n.Load() > 0 })
		g = lease(t, w, 10)
		require.Equal(t, []uint64{1}, offsets(g))
		require.Equal(t, uint16(2), g[0].Attempt)
		settle(t, w, protocol.SettleAck, g[0], 0)
		require.Empty(t, lease(t, w, 10), "the long pause is not over")
		c.ns.Add(2 * second)
		until(t, "the long pause", func() bool { return account(t, p, "g").Ready == 1 })
		require.Equal(t, []uint64{0}, offsets(lease(t, w, 10)))
	})
}

func TestMessageThatFailsEachTimeIsADeadLetterOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		var c clock
		b := open(t, at(disk, &c))
		p := obtain(t, b, "orders")
		publish(t, p, "poison", "fine")
		w, _ := consume(t, p, group("g", uint64(protocol.SettingMaxAttempts), 3, uint64(protocol.SettingBackoffMin), 0), 1)
		for attempt := uint16(1); attempt <= 3; attempt++ {
			g := lease(t, w, 1)
			require.Equal(t, []uint64{0}, offsets(g))
			require.Equal(t, attempt, g[0].Attempt)
			settle(t, w, protocol.SettleNack, g[0], protocol.BackoffMillis)
		}
		until(t, "moved", func() bool { return account(t, p, "g").Dead == 1 })
		require.Equal(t, []uint64{1}, offsets(lease(t, w, 5)), "others are not held up")
		dead := obtain(t, b, "orders.dlq")
		require.Equal(t, []string{"poison"}, contents(t, dead))
		r := dead.Log().FrameReader()
		defer r.Close()
		rec, err := readRecord(r, 0)
		require.NoError(t, err)
		for name, want := range map[string]string{jobwire.HeaderOriginTopic: "orders", jobwire.HeaderOriginPartition: "0", jobwire.HeaderOriginOffset: "0",
			jobwire.HeaderSubscription: "g", jobwire.HeaderAttempts: "3", jobwire.HeaderDeadReason: "max-attempts", jobwire.HeaderDeadError: "because", jobwire.HeaderLastHolder: "w1"} {
			got, _ := rec.Headers.Get(name)
			require.Equal(t, want, string(got), name)
		}
		require.Equal(t, protocol.QueueCounts{Accepted: 1, Ready: 1}, account(t, dead, settingrules.DeadLetterQueue))
		require.Equal(t, protocol.QueueCounts{Accepted: 2, Leased: 1, Dead: 1}, account(t, p, "g"))
	})
}

// Guarantee: a job that fails for good gets exactly one dead letter.
func TestDeadLetterArrivesOnceWhateverTheCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		rng := rand.New(rand.NewPCG(3, 1))
		var mu sync.Mutex
		var images []*vfs.Mem
		var settled atomic.Bool // the nack that kills was answered
		var after []bool
		b := open(t, options(disk))
		p := obtain(t, b, "t")
		publish(t, p, "a", "b", "c")
		w, _ := consume(t, p, group("g", uint64(protocol.SettingMaxAttempts), 1), 1)
		g := lease(t, w, 3)
		disk.OnSync(func(op, name string) {
			mu.Lock()
			defer mu.Unlock()
			images = append(images, disk.Crash(rng), disk.CrashClean())
			after = append(after, settled.Load(), settled.Load())
		})
		settle(t, w, protocol.SettleNack, g[0], protocol.BackoffMillis)
		settled.Store(true)
		until(t, "moved", func() bool { return account(t, p, "g").Dead == 3 })
		require.NoError(t, b.Close())
		disk.OnSync(nil)
		mu.Lock()
		defer mu.Unlock()
		require.Greater(t, len(images), 10)
		for i, im := range images {
			b, err := Open(options(im))
			require.NoError(t, err)
			p := obtain(t, b, "t")
			for again := range 2 { // and a clean restart changes nothing
				if account(t, p, "g").Retrying > 0 || after[i] {
					until(t, "what was on its way arrives", func() bool { return account(t, p, "g").Dead == 3 })
					require.ElementsMatch(t, []string{"a", "b", "c"}, contents(t, obtain(t, b, "t.dlq")), "image %d, life %d", i, again)
				}
				require.NoError(t, b.Close())
				b, err = Open(options(im))
				require.NoError(t, err)
				p = obtain(t, b, "t")
			}
			require.NoError(t, b.Close())
		}
	})
}

// Reported elsewhere (rabbitmq-server#8495): dead letters are lost or loop.
func TestDeadLettersOfDeadLettersStop(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t.dlq")
	publish(t, p, "a")
	w, _ := consume(t, p, group("g"), 1)
	settle(t, w, protocol.SettleDead, lease(t, w, 1)[0], 0)
	require.Equal(t, protocol.QueueCounts{Accepted: 1, Dead: 1}, account(t, p, "g"))
	_, err := b.Topic("t.dlq.dlq")
	require.ErrorIs(t, err, code.ErrUnknownTopic)
	spec := group("h")
	spec.DeadLetter = "t.dlq"
	_, err = b.CreateSubscription(context.Background(), "t.dlq", spec, 0)
	require.ErrorIs(t, err, protocol.BadRequest, "a topic is not its own dead letters")
}

func TestALetterWithNowhereToGoOutlastsItsFailures(t *testing.T) {
	const failures = 12
	for _, c := range []struct {
		topic, queue, deadLetter string
		stays                    bool
	}{
		{"t.dlq", settingrules.DeadLetterQueue, "", true},
		{"t.dlq", "alerts", "", true},
		{"failed", settingrules.DeadLetterQueue, protocol.NoDeadLetter, true},
		{"t.dlq", "alerts", "hopeless", false},
		{"t", "lossy", protocol.NoDeadLetter, false},
	} {
		t.Run(c.topic+" "+c.queue+" "+c.deadLetter, func(t *testing.T) {
			disk := vfs.NewMem()
			spec := group(c.queue)
			spec.DeadLetter = c.deadLetter
			attempts := 0
			// The second broker takes the queue from what the first has stored.
			for run := 1; run <= 2; run++ {
				b := open(t, options(disk))
				p := obtain(t, b, c.topic)
				if run == 1 {
					publish(t, p, "a")
				}
				w, _ := consume(t, p, spec, 1)
				for range failures / 2 {
					for _, grant := range lease(t, w, 1) {
						settle(t, w, protocol.SettleNack, grant, 0)
						attempts++
					}
				}
				require.Equal(t, c.stays, account(t, p, c.queue).Ready == 1)
				require.NoError(t, b.Close())
			}
			if c.stays {
				require.Equal(t, failures, attempts)
			} else {
				require.Equal(t, 5, attempts)
			}
		})
	}
}

// Guarantee: a lease belongs to one worker, and outlasts reconnects until it ends.
func TestSubscriptionOutlivesRestartsAndItsNameGetsANewGeneration(t *testing.T) {
	disk := vfs.NewMem()
	ctx := context.Background()
	b := open(t, options(disk))
	tp, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}})
	require.NoError(t, err)
	publish(t, tp.Partitions()[1], "early")
	spec := group("g")
	spec.From = protocol.End
	info, err := b.CreateSubscription(ctx, "t", spec, 0)
	require.NoError(t, err)
	require.Equal(t, uint32(1), info.Generation)
	_, err = b.CreateSubscription(ctx, "t", spec, 0)
	require.ErrorIs(t, err, protocol.Exists)
	_, _, err = tp.Partitions()[1].Consume(ctx, group("g", uint64(protocol.SettingVisibility), 7000), partition.ConsumerOptions{Consumer: 1, Wake: func() {}})
	require.ErrorContains(t, err, "visibility = 30000 ms, not the requested 7000 ms")
	publish(t, tp.Partitions()[1], "late")
	require.NoError(t, b.Close())

	b = open(t, options(disk))
	tp, err = b.Topic("t")
	require.NoError(t, err)
	p := tp.Partitions()[1]
	require.Equal(t, protocol.QueueCounts{Accepted: 1, Ready: 1}, account(t, p, "g"), "what came before it is not its")
	w, woken := consume(t, p, spec, 1)
	g := lease(t, w, 5)
	require.Equal(t, []uint64{1}, offsets(g))
	require.NoError(t, b.DeleteSubscription(ctx, "t", "g"))
	_, _, err = w.Lease(1, nil)
	require.ErrorIs(t, err, protocol.UnknownSubscription)
	require.Zero(t, woken.n.Load())
	_, err = w.Settle([]protocol.SettleItem{{Verb: protocol.SettleAck, Lease: g[0].Lease, Base: 1, Records: 1}}, new(protocol.SettleReply))
	require.ErrorIs(t, err, protocol.UnknownSubscription)
	info, err = b.CreateSubscription(ctx, "t", spec, 0)
	require.NoError(t, err)
	require.Equal(t, uint32(2), info.Generation)
	require.Equal(t, protocol.QueueCounts{}, info.Counts, "a fresh backlog")
	w2, _ := consume(t, p, spec, 1)
	var reply protocol.SettleReply
	_, err = w2.Settle([]protocol.SettleItem{{Verb: protocol.SettleAck, Lease: g[0].Lease, Base: 1, Records: 1}}, &reply)
	require.NoError(t, err)
	require.Equal(t, protocol.LeaseLost, reply.Refused[0].Status, "a lease of another generation")
	require.NoError(t, b.Close())
	b = open(t, options(disk))
	tp, err = b.Topic("t")
	require.NoError(t, err)
	list := tp.Subscriptions(&protocol.SubscriptionList{}, nil)
	require.Len(t, list.Items, 1)
	require.Equal(t, uint32(2), list.Items[0].Generation)
}

func TestNewPartitionsHaveTheSubscriptionsOfTheTopic(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	obtain(t, b, "t")
	_, err := b.CreateSubscription(context.Background(), "t", group("g"), 0)
	require.NoError(t, err)
	tp, err := b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
	require.NoError(t, err)
	publish(t, tp.Partitions()[1], "a")
	require.Equal(t, uint64(1), account(t, tp.Partitions()[1], "g").Ready)
	require.NoError(t, b.Close())
	b = open(t, options(disk))
	tp, err = b.Topic("t")
	require.NoError(t, err)
	require.Equal(t, uint64(1), account(t, tp.Partitions()[1], "g").Ready)
}

func TestTopicThatDemandsADestinationTellsThePublisher(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingDestination, Value: 1}})
	require.NoError(t, err)
	p := obtain(t, b, "t")
	_, err = p.Append(entry(t, "a"), true)
	require.ErrorIs(t, err, protocol.NoDestination)
	_, _, err = p.Schedule(delayed(t, b.Now()+second, "a"), true)
	require.ErrorIs(t, err, protocol.NoDestination)
	_, err = b.CreateSubscription(context.Background(), "t", group("g"), 0)
	require.NoError(t, err)
	publish(t, p, "a")
}

// Guarantee: priorities change the order of jobs, and lose none.
func TestHigherLanesComeFirstAndNothingIsLost(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	p := obtain(t, b, "t")
	var low []string
	for i := range 10 {
		low = append(low, fmt.Sprint("low", i))
	}
	_, err := p.Append(inLane(t, protocol.LaneLow, low...), true)
	require.NoError(t, err)
	end, err := p.Append(inLane(t, protocol.LaneCritical, "now"), true)
	require.NoError(t, err)
	require.NoError(t, p.PartLog().WaitDurable(context.Background(), end.Index))
	check := func(p *Partition, name string) {
		w, _ := consume(t, p, group(name), 1)
		g := lease(t, w, 100)
		require.Equal(t, []uint64{10, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9}, offsets(g))
	}
	check(p, "x") // begins behind what was published: told of the lanes that are there
	require.NoError(t, b.Close())
	b = open(t, options(disk))
	check(obtain(t, b, "t"), "y")
}

// Guarantee: an expired message is not delivered.
func TestExpiredMessagesAreNotDelivered(t *testing.T) {
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingTTL, Value: 10_000}})
	require.NoError(t, err)
	p := obtain(t, b, "t")
	w, _ := consume(t, p, group("g"), 1)
	short := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagExpireAt, ExpireAt: uint64(c.now() + second)}}
	require.NoError(t, short.Add(nil, []byte("short"), nil))
	run, err := protocol.CheckRun(append([]byte(nil), short.Seal()...), 1<<20)
	require.NoError(t, err)
	publish(t, p, "a")
	end, err := p.Append([]storage.Entry{{Run: run}}, true)
	require.NoError(t, err)
	require.NoError(t, p.PartLog().WaitDurable(context.Background(), end.Index))
	c.ns.Add(2 * second)
	publish(t, p, "b")
	require.Equal(t, []uint64{0, 2}, offsets(lease(t, w, 10)))
	require.Equal(t, protocol.QueueCounts{Accepted: 3, Leased: 2, Expired: 1}, account(t, p, "g"))
	publish(t, p, "c")
	c.ns.Add(11 * second)
	require.Equal(t, protocol.QueueCounts{Accepted: 4, Leased: 2, Expired: 2}, account(t, p, "g"), "the topic's time to live")
}

// TestRestartGivesTheAccountThatWas runs random work and compares the account of each
// subscription over clean restarts, over what a kill leaves, and over checkpoints that are gone or damaged.
func TestRestartGivesTheAccountThatWas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		rng := rand.New(rand.NewPCG(11, 4))
		var c clock
		b := open(t, at(disk, &c))
		p := obtain(t, b, "t")
		names := []string{"x", "y", "z"}
		var workers []*partition.Consumer
		join := func() {
			workers = nil
			for i, name := range names {
				w, _ := consume(t, p, group(name, uint64(protocol.SettingMaxAttempts), 4), uint64(i+1))
				workers = append(workers, w)
			}
		}
		join()
		for round := range 40 {
			for range 20 {
				work(t, rng, &c, p, workers[rng.IntN(len(workers))])
			}
			c.ns.Add(rng.Int64N(3 * second))
			for b.Tick() {
			}
			until(t, "no message is on its way", func() bool { return !p.internals().Dying })
			before := map[string]protocol.QueueCounts{}
			for _, name := range names {
				before[name] = account(t, p, name)
			}
			next := vfs.FS(disk)
			switch round % 4 {
			case 0:
				require.NoError(t, b.Close())
			case 1: // killed: everything that was written is there
				disk = disk.CrashClean()
				next = disk
				require.NoError(t, b.Close())
			case 2: // and without any checkpoint
				require.NoError(t, b.Close())
				dropCheckpoints(t, disk, p.dir)
			case 3: // and with all of them damaged
				require.NoError(t, b.Close())
				require.NotZero(t, eachCheckpoint(t, disk, p.dir, func(name string) error {
					f, err := disk.OpenWrite(name)
					require.NoError(t, err)
					_, err = f.WriteAt([]byte("rot"), 40)
					require.NoError(t, err)
					return f.Close()
				}))
			}
			b = open(t, at(next, &c))
			p = obtain(t, b, "t")
			for b.Tick() { // pauses that were over are over again
			}
			for _, name := range names {
				require.Equal(t, before[name], account(t, p, name), "round %d, subscription %s", round, name)
			}
			join()
		}
	})
}

// work does one random thing.
func work(t *testing.T, rng *rand.Rand, c *clock, p *Partition, w *partition.Consumer) {
	switch rng.IntN(5) {
	case 0:
		publish(t, p, "a", "b", "c", "d")
	case 1:
		end, err := p.Append(inLane(t, protocol.Lane(rng.IntN(int(protocol.Lanes))), "l", "m"), true)
		require.NoError(t, err)
		require.NoError(t, p.PartLog().WaitDurable(context.Background(), end.Index))
	default:
		for _, g := range lease(t, w, 1+rng.IntN(6)) {
			verb := []protocol.SettleVerb{protocol.SettleAck, protocol.SettleAck, protocol.SettleNack, protocol.SettleRelease, protocol.SettleDead, 0}[rng.IntN(6)]
			if verb == 0 {
				continue // its lease ends by itself
			}
			settle(t, w, verb, g, uint32(rng.IntN(3000)))
		}
	}
}

// eachCheckpoint calls f for every checkpoint of a partition and counts them.
func eachCheckpoint(t *testing.T, disk vfs.FS, dir string, f func(name string) error) (n int) {
	list, err := disk.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range list {
		if strings.HasSuffix(e.Name, ".state") {
			require.NoError(t, f(dir+"/"+e.Name))
			n++
		}
	}
	return n
}

func dropCheckpoints(t *testing.T, disk vfs.FS, dir string) {
	eachCheckpoint(t, disk, dir, disk.Remove)
}

// TestOneMessageAtATimeReachesSomeWaitingConsumer looks for lost wake-ups: a woken consumer leases
// what is there, and nobody sleeps over a message.
func TestOneMessageAtATimeReachesSomeWaitingConsumer(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t")
	const workers, messages = 5, 300
	var got atomic.Int64
	var joined sync.WaitGroup
	stop := make(chan struct{})
	for i := range workers {
		wake := make(chan struct{}, 1)
		c, _, err := p.Consume(context.Background(), group("g"), partition.ConsumerOptions{Create: true, Consumer: uint64(i + 1), Holder: "w",
			Wake: func() {
				select {
				case wake <- struct{}{}:
				default:
				}
			}})
		require.NoError(t, err)
		joined.Go(func() {
			defer c.Close()
			for {
				grants, _, err := c.Lease(3, nil)
				if err != nil {
					return
				}
				for _, g := range grants {
					settle(t, c, protocol.SettleAck, g, 0)
					got.Add(int64(g.Records))
				}
				if len(grants) > 0 {
					continue
				}
				select {
				case <-wake:
				case <-stop:
					return
				}
			}
		})
	}
	for i := range messages {
		publish(t, p, fmt.Sprint(i))
		if i%10 == 0 {
			until(t, "each message finds a consumer", func() bool { return got.Load() == int64(i+1) })
		}
	}
	until(t, "all messages find a consumer", func() bool { return got.Load() == messages })
	close(stop)
	joined.Wait()
	require.Equal(t, protocol.QueueCounts{Accepted: messages, Acked: messages}, account(t, p, "g"))
}

func TestSubscriptionThatNobodyConsumesIsRemovedWhenItSaysSo(t *testing.T) {
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	p := obtain(t, b, "t")
	publish(t, p, "a")
	w, _ := consume(t, p, group("g", uint64(protocol.SettingDisconnectTimeout), 60_000), 1)
	keep, _ := consume(t, p, group("keep"), 1)
	keep.Close()
	c.ns.Add(120 * second)
	b.Tend(context.Background())
	require.Equal(t, uint64(1), account(t, p, "g").Ready, "it has a consumer")
	w.Close()
	c.ns.Add(59 * second)
	b.Tend(context.Background())
	require.Equal(t, uint64(1), account(t, p, "g").Ready, "not yet")
	c.ns.Add(2 * second)
	b.Tend(context.Background())
	_, err := p.topic.Subscription(&protocol.SubscriptionName{Name: "g"})
	require.ErrorIs(t, err, protocol.UnknownSubscription)
	require.Equal(t, uint64(1), account(t, p, "keep").Ready, "this one does not say so")
	require.Equal(t, []string{"a"}, contents(t, p), "its backlog went, and nothing else")
}

func TestAConsumerOfSeveralPartitionsIsOne(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	tp, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}})
	require.NoError(t, err)
	for _, p := range tp.Partitions() {
		consume(t, p, group("g"), 1)
	}
	consume(t, tp.Partitions()[1], group("g"), 2)
	info, err := tp.Subscription(&protocol.SubscriptionName{Name: "g"})
	require.NoError(t, err)
	require.EqualValues(t, 2, info.Consumers)
	require.EqualValues(t, 2, info.Partitions[1].Consumers)
}
