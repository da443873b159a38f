package server_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// queueOn is a broker with a topic t whose messages are visible when written, and a peer that has
// it open.
func queueOn(t *testing.T, s ...protocol.Setting) (*brokertest.Broker, *peer, uint32) {
	t.Helper()
	b := startBroker(t)
	p := connect(t, b)
	p.create("t", append(s, floor(protocol.LevelWritten))...)
	return b, p, p.open("t", 0).Handle
}

func TestQueueDeliversWholeBatchesAfterTheirLeaseTable(t *testing.T) {
	for _, level := range []protocol.Level{protocol.LevelWritten, protocol.LevelDurable} {
		t.Run(level.String(), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				p := connect(t, b)
				p.create("t", floor(level))
				o := p.open("t", 0)
				p.publishTexts(o.Handle, 30, 10, 100)
				r := p.queueSubscribe(o.Handle, 7, "q", 1000)
				require.True(t, r.Created)
				require.Equal(t, uint64(30), r.End)
				list, runs := p.collectHandouts(30)
				require.Equal(t, listed(0, 30, 100), list)
				frames := 0
				for _, d := range runs {
					frames += len(d.frames)
					require.Equal(t, uint32(7), d.sub)
					require.Equal(t, uint16(1), d.grants[0].Attempt)
					require.Empty(t, p.settle(7, d.items(protocol.SettleAck)...))
				}
				synctest.Wait()
				require.EqualValues(t, 30, stat(b, "queue_messages_delivered"))
				require.Equal(t, uint64(len(runs)), stat(b, "queue_deliveries"))
				require.Equal(t, 3, frames, "batches alone: no record of the leases behind them")
				require.Zero(t, stat(b, "slices"))
				require.Equal(t, uint64(1), stat(b, "queue_subscriptions"))
			})
		})
	}
}

func TestQueueSendsWholeBatchesStraightFromTheFile(t *testing.T) {
	system.Test(t)
	b, p, h := queueOn(t)
	p.publishTexts(h, 2000, 500, 1000)
	before := stat(b, "bytes_copied")
	p.queueSubscribe(h, 1, "q", 2000, protocol.Setting{ID: protocol.SettingConsumerInFlight, Value: 2000})
	list, _ := p.collectHandouts(2000)
	require.Equal(t, listed(0, 2000, 1000), list)
	requireSettled(t, func() bool { return stat(b, "bytes_sendfile") >= 2000*1000 })
	require.Equal(t, before, stat(b, "bytes_copied"), "nothing was copied")
}

func TestQueueSlicesABatchWithFewGrantedMessages(t *testing.T) {
	raceOnEachNetwork(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		p.publishTexts(h, 300, 100, 200) // 20 KiB each
		p.queueSubscribe(h, 1, "q", 10)
		var all []string
		for range 29 {
			list, runs := p.collectHandouts(10)
			for _, d := range runs {
				if d.size < smallFrame {
					for _, f := range d.frames {
						require.Less(t, f.Header().RecordCount(), uint32(100))
						require.NotZero(t, f.Index())
						require.NotZero(t, f.Header().Timestamp())
					}
				}
			}
			all = append(all, list...)
			p.quiet()
			p.credit(1, 10)
		}
		list, _ := p.collectHandouts(10)
		require.Equal(t, listed(0, 300, 200), append(all, list...))
		requireSettled(t, func() bool { return stat(b, "slices") == 30 })
	})
}

// smallFrame is what is never sliced.
const smallFrame = 4 << 10

func TestQueueSendsABatchWholeWhenMostOfItIsGrantedOrItIsSmall(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		p.publishTexts(h, 100, 100, 200)
		p.queueSubscribe(h, 1, "q", 50)
		list, runs := p.collectHandouts(50)
		require.Equal(t, listed(0, 50, 200), list)
		require.Len(t, runs, 1)
		require.Equal(t, uint32(100), runs[0].frames[0].Header().RecordCount())
		p.credit(1, 50)
		list, _ = p.collectHandouts(50)
		require.Equal(t, listed(50, 50, 200), list)
		require.Equal(t, uint64(100), p.publish(h, protocol.LevelTopic, texts(100, 100, 10)...))
		for i := range 100 {
			p.credit(1, 1)
			list, _ = p.collectHandouts(1)
			require.Equal(t, listed(100+i, 1, 10), list)
		}
		require.Zero(t, stat(b, "slices"))
	})
}

func TestQueueDoesNotDeliverHolesInABatch(t *testing.T) {
	for _, each := range []int{2, 5} { // the whole batch, and slices
		t.Run(fmt.Sprint("every ", each), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b, p, h := queueOn(t)
				p.publishTexts(h, 100, 100, 200)
				p.queueSubscribe(h, 1, "q", 100)
				_, runs := p.collectHandouts(100)
				lease := runs[0].grants[0].Lease
				var items []protocol.SettleItem
				var want []string
				for i := range 100 {
					it := protocol.SettleItem{Verb: protocol.SettleAck, Lease: lease, Base: uint64(i), Records: 1}
					if i%each == 1 {
						it.Verb = protocol.SettleRelease
						want = append(want, listed(i, 1, 200)...)
					}
					items = append(items, it)
				}
				require.Empty(t, p.settle(1, items...))
				p.credit(1, 1000)
				list, runs := p.collectHandouts(len(want))
				require.Equal(t, want, list)
				p.quiet()
				if each == 5 {
					synctest.Wait()
					require.EqualValues(t, 20, stat(b, "slices"))
					require.Len(t, runs, 1, "the slices of one batch travel together")
					require.Len(t, runs[0].records(0), 20, "and hold nothing else")
				} else {
					require.Zero(t, stat(b, "slices"))
				}
			})
		})
	}
}

// TestQueueSendsALongLeaseTableBeforeASmallBatch: the table is as long as what it announces.
func TestQueueSendsALongLeaseTableBeforeASmallBatch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, p, h := queueOn(t)
		p.publishTexts(h, 800, 800, 0)
		p.queueSubscribe(h, 1, "q", 800)
		_, runs := p.collectHandouts(800)
		require.Len(t, runs, 1)
		require.Less(t, runs[0].size, 12<<10)
		var items []protocol.SettleItem
		for i := range uint32(800) {
			it := ackOf(runs[0].grants[0], i)
			if i%2 == 0 {
				it.Verb = protocol.SettleRelease
			}
			items = append(items, it)
		}
		require.Empty(t, p.settle(1, items...))
		p.credit(1, 800)
		list, runs := p.collectHandouts(400)
		require.Len(t, runs, 1)
		require.Len(t, runs[0].grants, 400)
		require.Equal(t, "798:798 ", list[399])
	})
}

// TestQueueRedeliversEveryMessageUntilItIsSettledOnce: batches of any size in all lanes over many
// segments, credit of any size, and settles at random.
func TestQueueRedeliversEveryMessageUntilItIsSettledOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		rng := rand.New(rand.NewPCG(5, 6))
		b, p, h := queueOn(t, protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10})
		const messages = 3000
		for at := 0; at < messages; {
			n := min(1+rng.IntN(120), messages-at)
			lane := protocol.Prelude{Flags: protocol.FlagLane, Lane: protocol.Lane(rng.IntN(int(protocol.Lanes)))}
			p.write(run(protocol.LevelTopic, h, 1, attributed(lane, texts(at, n, rng.IntN(400))...)))
			_, refused := p.ack(h)
			require.Nil(t, refused)
			at += n
		}
		p.queueSubscribe(h, 1, "q", 0, protocol.Setting{ID: protocol.SettingMaxAttempts, Value: 0})
		acked, deliveries := map[uint64]bool{}, 0
		for len(acked) < messages {
			n := min(1+rng.IntN(300), messages-len(acked))
			p.credit(1, uint32(n))
			for n > 0 {
				d := p.handout()
				require.LessOrEqual(t, d.count(), n)
				n -= d.count()
				deliveries += d.count()
				for i, m := range d.messages() {
					var offset, number uint64
					_, err := fmt.Sscanf(m, "%d:%d ", &offset, &number)
					require.NoError(t, err)
					require.Equal(t, offset, number, "message %d of the run", i)
					require.False(t, acked[offset], "offset %d was acked", offset)
				}
				var items []protocol.SettleItem
				for _, g := range d.grants {
					cut := uint32(rng.IntN(int(g.Records) + 1))
					if cut > 0 {
						items = append(items, protocol.SettleItem{Verb: protocol.SettleAck, Lease: g.Lease, Base: g.Base, Records: cut})
					}
					if cut < g.Records {
						items = append(items, protocol.SettleItem{Verb: protocol.SettleRelease, Lease: g.Lease, Base: g.Base + uint64(cut), Records: g.Records - cut})
					}
					for o := g.Base; o < g.Base+uint64(cut); o++ {
						acked[o] = true
					}
				}
				if p.settleAmidRuns(1, items, &n, acked, &deliveries) {
					break
				}
			}
		}
		require.Greater(t, deliveries, messages)
		require.NotZero(t, stat(b, "slices"))
	})
}

// settleAmidRuns settles and reads what else is handed out before the answer, giving that back.
func (p *peer) settleAmidRuns(id uint32, items []protocol.SettleItem, left *int, acked map[uint64]bool, deliveries *int) bool {
	p.t.Helper()
	n := p.send(protocol.OpSettle, 0, 0, 0, "", &protocol.Settle{Subscription: id, Items: items})
	var back []protocol.SettleItem
	for {
		h, body := p.frame()
		if h.Magic() == protocol.MagicDeliver {
			d := p.handoutOf(h, body)
			*left -= d.count()
			*deliveries += d.count()
			back = append(back, d.items(protocol.SettleRelease)...)
			continue
		}
		require.Equal(p.t, n, h.Correlation())
		var reply protocol.SettleReply
		require.NoError(p.t, reply.Decode(p.must(h, body)))
		require.Empty(p.t, reply.Refused)
		break
	}
	if len(back) > 0 {
		return p.settleAmidRuns(id, back, left, acked, deliveries)
	}
	return *left == 0
}

func TestQueueWakesAConsumerForEveryMessage(t *testing.T) {
	for _, level := range []protocol.Level{protocol.LevelWritten, protocol.LevelDurable} {
		t.Run(level.String(), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				p := connect(t, b)
				p.create("t", floor(level))
				h := p.open("t", 0).Handle
				const consumers, messages = 5, 300
				got := make(chan string, messages)
				var done sync.WaitGroup
				defer done.Wait()
				for i := range consumers {
					c := connect(t, b)
					o := c.open("t", 0)
					m := protocol.QueueSubscribe{Subscription: 1, Consumer: uint64(i) + 1, Credit: 1,
						Spec: protocol.SubscriptionSpec{Name: "q", From: protocol.Start}}
					c.queueSubscribeAs(o.Handle, m)
					done.Go(func() {
						for {
							f, err := c.r.Next()
							if err != nil {
								return
							}
							head := *protocol.HeaderOf(f)
							if head.Magic() != protocol.MagicDeliver {
								continue
							}
							d := c.handoutOf(&head, append([]byte(nil), f[protocol.HeaderSize:]...))
							answer := request(protocol.OpSettle, 0, 0, 1, 0, "", &protocol.Settle{Subscription: 1, Items: d.items(protocol.SettleAck)})
							var more protocol.Header
							more.PutCredit(1, uint32(d.count()))
							if _, err := c.nc.Write(append(answer, more[:]...)); err != nil {
								t.Error(err)
								return
							}
							for _, m := range d.messages() {
								got <- m
							}
						}
					})
					defer c.nc.Close()
				}
				for i := range messages {
					p.publish(h, protocol.LevelTopic, fmt.Sprint(i))
					require.Equal(t, fmt.Sprintf("%d:%d", i, i), <-got, "one at a time")
				}
			})
		})
	}
}

func TestQueueCreditCountsMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		p.publishTexts(h, 10, 1, 10)
		p.queueSubscribe(h, 1, "q", 0)
		p.quiet()
		p.credit(1, 3)
		_, runs := p.collectHandouts(3)
		p.quiet()
		p.settle(1, runs[0].items(protocol.SettleRelease)...)
		for range 3 { // more than an int64 of credit counts as an int64
			p.credit(1, math.MaxUint32)
		}
		p.collectHandouts(10)
		part := partition(t, b, "t", 0)
		require.NotNil(t, part)
		p.publish(h, protocol.LevelTopic, "again")
		_ = p.handout()
	})
}

func TestQueueSubscriptionsShareIDsWithStreams(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		p.publishTexts(h, 2, 1, 10)
		p.subscribe(h, 1, protocol.Subscribe{From: protocol.Start})
		m := protocol.QueueSubscribe{Subscription: 1, Consumer: 1, Spec: protocol.SubscriptionSpec{Name: "q", From: protocol.Start}}
		require.ErrorIs(t, p.refused(p.call(protocol.OpQueueSubscribe, 0, h, "", &m)), protocol.Exists)
		require.ErrorIs(t, p.refused(p.call(protocol.OpSettle, 0, 0, "", &protocol.Settle{Subscription: 1})), protocol.UnknownSubscription)
		p.queueSubscribe(h, 2, "q", 1)
		d := p.handout()
		require.ErrorIs(t, p.refused(p.call(protocol.OpSubscribe, 0, h, "", &protocol.Subscribe{Subscription: 2})), protocol.Exists)

		p.must(p.call(protocol.OpUnsubscribe, 0, 0, "", &protocol.Unsubscribe{Subscription: 2}))
		settle := &protocol.Settle{Subscription: 2, Items: d.items(protocol.SettleAck)}
		settle.Items[0].Verb = protocol.SettleExtend
		p.must(p.call(protocol.OpSettle, 0, 0, "", settle)) // what was handed over can still be settled
		p.credit(2, 100)
		p.quiet()
		require.Zero(t, stat(b, "queue_subscriptions"))
		r := p.queueSubscribe(h, 2, "q", 0)
		require.Equal(t, uint32(1), r.Resumed, "what it holds is its own for the grace")
		require.Empty(t, p.settle(2, d.items(protocol.SettleAck)...))
		p.must(p.call(protocol.OpClose, 0, h, "", nil))
		require.Zero(t, stat(b, "queue_subscriptions"))
		require.Zero(t, stat(b, "subscriptions"))
	})
}

func TestQueueSubscribeMayDemandThatTheSubscriptionExists(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, p, h := queueOn(t)
		m := protocol.QueueSubscribe{Subscription: 1, Flags: protocol.QueueNoCreate, Consumer: 1, Spec: protocol.SubscriptionSpec{Name: "q"}}
		require.ErrorIs(t, p.refused(p.call(protocol.OpQueueSubscribe, 0, h, "", &m)), protocol.UnknownSubscription)
		spec := protocol.SubscriptionSpec{Name: "q"}
		p.must(p.call(protocol.OpSubscriptionCreate, 0, 0, "t", &spec))
		require.False(t, p.queueSubscribeAs(h, m).Created)
	})
}

func TestQueueConsumersAreNotifiedOfARemovedSubscription(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		m := protocol.QueueSubscribe{Subscription: 1, Consumer: 1, Credit: 10, Spec: protocol.SubscriptionSpec{Name: "q"}}
		id := p.send(protocol.OpQueueSubscribe, 0, 0, h, "", &m)
		p.must(p.response(protocol.OpQueueSubscribe, id))
		admin := connect(t, b)
		admin.must(admin.call(protocol.OpSubscriptionDelete, 0, 0, "t", &protocol.SubscriptionName{Name: "q"}))
		require.ErrorIs(t, p.refused(p.response(protocol.OpQueueSubscribe, id)), protocol.UnknownSubscription)

		id = p.send(protocol.OpQueueSubscribe, 0, 0, h, "", &m)
		p.must(p.response(protocol.OpQueueSubscribe, id))
		admin.must(admin.call(protocol.OpTopicDelete, 0, 0, "t", nil))
		require.ErrorIs(t, p.refused(p.response(protocol.OpQueueSubscribe, id)), protocol.UnknownTopic)
		require.Zero(t, stat(b, "queue_subscriptions"))
	})
}

func TestQueueSubscriptionEndsAtAFrameAboveTheClientsLimit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		p.publishTexts(h, 1, 1, 10)
		require.Equal(t, uint64(1), p.publish(h, protocol.LevelTopic, texts(1, 1, 10_000)...))
		c := dial(t, b.Addr())
		c.must(c.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1, MaxFrame: 8000}))
		o := c.open("t", 0)
		m := protocol.QueueSubscribe{Subscription: 1, Consumer: 1, Credit: 10,
			Spec: protocol.SubscriptionSpec{Name: "q", From: protocol.Start, DeadLetter: protocol.NoDeadLetter}}
		id := c.send(protocol.OpQueueSubscribe, 0, 0, o.Handle, "", &m)
		c.must(c.response(protocol.OpQueueSubscribe, id))
		list, _ := c.collectHandouts(1)
		require.Equal(t, listed(0, 1, 10), list)
		e := c.refused(c.response(protocol.OpQueueSubscribe, id))
		require.Equal(t, protocol.TooLarge, e.Code)
		require.Equal(t, [2]uint64{1, 2}, [2]uint64{e.From, e.To})
		p.queueSubscribe(h, 5, "q", 10)
		list, _ = p.collectHandouts(1)
		require.Equal(t, listed(1, 1, 10_000), list, "it was given back at once, and goes to who can take it")
	})
}

func TestQueueDurableLeasesAreDeliveredOnceDurable(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.create("t", floor(protocol.LevelDurable))
		h := p.open("t", 0).Handle
		p.queueSubscribe(h, 1, "q", 10, protocol.Setting{ID: protocol.SettingLeaseCommitted, Value: 1})
		for i := range 50 {
			p.publish(h, protocol.LevelTopic, texts(i, 1, 10)...)
			list, runs := p.collectHandouts(1)
			require.Equal(t, listed(i, 1, 10), list)
			require.Empty(t, p.settle(1, runs[0].items(protocol.SettleAck)...))
			p.credit(1, 1)
		}
	})
}

func TestQueueConsumersThatLeaveHoldNoResources(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		synctest.Wait()
		base := runtime.NumGoroutine()
		var list []*peer
		for i := range 30 {
			c := connect(t, b)
			o := c.open("t", 0)
			c.queueSubscribeAs(o.Handle, protocol.QueueSubscribe{Subscription: 1, Consumer: uint64(i) + 1, Credit: 5, Spec: protocol.SubscriptionSpec{Name: "q"}})
			list = append(list, c)
		}
		synctest.Wait()
		require.LessOrEqual(t, runtime.NumGoroutine(), base+32, "one goroutine for each idle connection")
		for _, c := range list {
			require.NoError(t, c.nc.Close())
		}
		synctest.Wait()
		require.Zero(t, stat(b, "queue_subscriptions"))
		require.LessOrEqual(t, runtime.NumGoroutine(), base+2)
		require.Zero(t, stat(b, "bytes_buffered"))
		var info protocol.SubscriptionInfo
		require.NoError(t, info.Decode(p.must(p.call(protocol.OpSubscriptionShow, 0, 0, "t", &protocol.SubscriptionName{Name: "q"}))))
		require.Zero(t, info.Consumers)
		p.publish(h, protocol.LevelTopic, "v")
		require.LessOrEqual(t, partition(t, b, "t", 0).PartLog().Waiters(), 1)
	})
}

// TestQueueSlicedRunResumesAfterAFullSocket: one connection that is slow consumes many queues,
// a part of a large batch of each. While it does not read, the broker holds nothing for it.
func TestQueueSlicedRunResumesAfterAFullSocket(t *testing.T) {
	system.Test(t)
	b, p, h := queueOn(t)
	const queues, part, size = 20, 100, 2000
	p.publishTexts(h, 400, 400, size)
	before := stat(b, "bytes_out")
	c := tiny(t, b)
	o := c.open("t", 0)
	for i := range uint32(queues) {
		c.queueSubscribe(o.Handle, i, fmt.Sprint("q", i), 0)
	}
	for i := range uint32(queues) {
		c.credit(i, part)
	}
	requireSettled(t, func() bool { return stat(b, "bytes_out") > before+10_000 })
	requireSettled(t, func() bool { return stat(b, "bytes_buffered") == 0 })
	seen := map[uint32]bool{}
	for range queues {
		d := c.handout()
		require.Equal(t, listed(0, part, size), d.messages())
		require.Len(t, d.records(0), part)
		require.False(t, seen[d.sub])
		seen[d.sub] = true
	}
	requireSettled(t, func() bool { return stat(b, "slices") == queues })
}

// Nobody can come back to a server that stops, so the grace of those who lost their connection is not over before it
// was started again, however long that takes.
func TestQueueLeasesDoNotExpireWhileTheServerIsStopped(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		p.publishTexts(h, 5, 1, 10)
		p.queueSubscribe(h, 1, "q", 5)
		p.collectHandouts(5)
		require.NoError(t, b.Server.Close())
		b.Advance(10 * time.Second)
		topic, err := b.Broker.Topic("t")
		require.NoError(t, err)
		info, err := topic.Subscription(&protocol.SubscriptionName{Name: "q"})
		require.NoError(t, err)
		require.Equal(t, protocol.QueueCounts{Accepted: 5, Leased: 5}, info.Counts)
	})
}

func TestDrainEndsQueueSubscriptions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		p.publishTexts(h, 5, 1, 10)
		p.queueSubscribe(h, 1, "q", 5)
		_, runs := p.collectHandouts(5)
		b.Restart(true)
		p = connect(t, b)
		h = p.open("t", 0).Handle
		r := p.queueSubscribe(h, 1, "q", 5)
		require.False(t, r.Created)
		require.Equal(t, uint32(5), r.Resumed)
		for _, d := range runs {
			require.Empty(t, p.settle(1, d.items(protocol.SettleAck)...))
		}
		p.quiet()
		var info protocol.SubscriptionInfo
		require.NoError(t, info.Decode(p.must(p.call(protocol.OpSubscriptionShow, 0, 0, "t", &protocol.SubscriptionName{Name: "q"}))))
		require.Equal(t, uint64(5), info.Counts.Acked)
	})
}
