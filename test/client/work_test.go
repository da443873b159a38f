package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

type handler = client.Handler

// working is a Work on a goroutine of its own.
type working struct {
	conn *clienttest.Conn
	sub  uint32
	stop context.CancelFunc
	wait func() error
	left bool // the test saw its UNSUBSCRIBE
}

// work opens a client and runs Work with n workers on one partition.
func work(t *testing.T, s *clienttest.Script, n int, h handler, opts ...client.QueueOption) *working {
	t.Helper()
	_, c := dial(t, s)
	q := queue(t, c, append([]client.QueueOption{client.QueuePartition(0)}, opts...)...)
	ctx, cancel := context.WithCancel(context.WithValue(context.Background(), workKey{}, "value"))
	t.Cleanup(cancel)
	w := &working{stop: cancel, wait: during(t, func() error { return q.Work(ctx, n, h) })}
	conn, m := lend(s, 0)
	w.conn, w.sub = conn, m.Subscription
	return w
}

type workKey struct{}

// ends lets Work come to its end, after all settles.
func (w *working) ends(t *testing.T) {
	t.Helper()
	w.stop()
	if !w.left {
		w.conn.LetLeave()
	}
	require.NoError(t, w.wait())
}

func TestWorkSettlesByTheHandlersResult(t *testing.T) {
	boom := errors.New("boom")
	for name, c := range map[string]struct {
		h    handler
		want protocol.SettleItem
	}{
		"nil":     {func(context.Context, *client.Delivery) error { return nil }, protocol.SettleItem{Verb: protocol.SettleAck}},
		"error":   {func(context.Context, *client.Delivery) error { return boom }, protocol.SettleItem{Verb: protocol.SettleNack, Millis: protocol.BackoffMillis, Reason: "boom"}},
		"RetryIn": {func(context.Context, *client.Delivery) error { return client.RetryIn(time.Minute, boom) }, protocol.SettleItem{Verb: protocol.SettleNack, Millis: 60_000, Reason: "boom"}},
		"Dead":    {func(context.Context, *client.Delivery) error { return fmt.Errorf("w: %w", client.Dead(boom)) }, protocol.SettleItem{Verb: protocol.SettleDead, Reason: "w: boom"}},
		"Release": {func(context.Context, *client.Delivery) error { return client.Release(boom) }, protocol.SettleItem{Verb: protocol.SettleRelease}},
		"settled": {func(ctx context.Context, d *client.Delivery) error {
			if err := d.AckAsync(nil); err != nil {
				return err
			}
			return boom
		}, protocol.SettleItem{Verb: protocol.SettleAck}},
	} {
		runSubtest(t, name, func(t *testing.T) {
			s := listenScript(t)
			w := work(t, s, 1, func(ctx context.Context, d *client.Delivery) error {
				require.Equal(t, "value", ctx.Value(workKey{}))
				return c.h(ctx, d)
			})
			w.conn.Lease(w.sub, []protocol.Grant{grant(7, 3, 1, 1)}, clienttest.Stored(3, "v"))
			said := w.conn.Settle()
			c.want.Lease, c.want.Base, c.want.Records = 7, 3, 1
			require.Equal(t, []protocol.SettleItem{c.want}, said.Items)
			w.ends(t)
		})
	}
}

func explode() { panic("out of cheese") }

func TestWorkNacksAPanicWithItsStackAndContinues(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		w := work(t, s, 1, func(_ context.Context, d *client.Delivery) error {
			if d.Offset == 0 {
				explode()
			}
			return nil
		}, client.Prefetch(2))
		w.conn.Lease(w.sub, []protocol.Grant{grant(7, 0, 1, 1), grant(8, 1, 1, 1)}, clienttest.Stored(0, "a", "b"))
		said := w.conn.Settle()
		require.Equal(t, protocol.SettleNack, said.Items[0].Verb)
		require.Contains(t, said.Items[0].Reason, "panic: out of cheese")
		require.Contains(t, said.Items[0].Reason, "client_test.explode")
		require.LessOrEqual(t, len(said.Items[0].Reason), protocol.MaxReason)
		require.Equal(t, protocol.SettleAck, w.conn.Settle().Items[0].Verb)
		w.ends(t)
	})
}

func TestWorkReportsAHandlerThatCallsGoexit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		w := work(t, s, 1, func(context.Context, *client.Delivery) error {
			runtime.Goexit()
			return nil
		})
		w.conn.Lease(w.sub, []protocol.Grant{grant(7, 0, 1, 1)}, clienttest.Stored(0, "a"))
		require.Contains(t, w.conn.Settle().Items[0].Reason, "Goexit")
		w.conn.LetLeave()
		require.ErrorContains(t, w.wait(), "Goexit")
	})
}

func TestWorkLostLeaseCancelsTheHandlerAndCallsTheHook(t *testing.T) {
	runSubtest(t, "another consumer has it", func(t *testing.T) {
		lostLease(t, func(conn *clienttest.Conn, extend clienttest.Request) {
			conn.Reply(extend, &protocol.SettleReply{Refused: []protocol.SettleRefusal{{Item: 0, Status: protocol.LeaseLost}}})
			refuseReclaims(t, conn, 2)
		})
	})
	runSubtest(t, "the subscription is gone", func(t *testing.T) {
		lostLease(t, func(conn *clienttest.Conn, extend clienttest.Request) {
			conn.Refuse(extend, &protocol.Error{Code: protocol.UnknownSubscription})
		})
	})
}

func lostLease(t *testing.T, refuse func(conn *clienttest.Conn, extend clienttest.Request)) {
	s := listenScript(t)
	lost := make(chan string, 10)
	begun := make(chan struct{}, 2)
	causes := make(chan error, 4)
	w := work(t, s, 2, func(ctx context.Context, d *client.Delivery) error {
		begun <- struct{}{}
		<-ctx.Done()
		causes <- context.Cause(ctx)
		causes <- d.Ack(ctx) // and settling with it reports why it ended
		return ctx.Err()
	}, client.WithQueueHooks(client.QueueHooks{LeaseLost: func(d *client.Delivery, err error) {
		require.ErrorIs(t, err, protocol.LeaseLost)
		lost <- d.String()
	}}))
	w.conn.Lease(w.sub, []protocol.Grant{grant(7, 0, 2, 1)}, clienttest.Stored(0, "a", "b"))
	<-begun
	<-begun
	w.conn.Drop() // on the new connection the leases are confirmed, and one is not
	conn, _ := lend(s, 2)
	said, request := conn.AwaitSettle()
	require.Equal(t, protocol.SettleExtend, said.Items[0].Verb)
	refuse(conn, request)
	for range cap(causes) {
		require.ErrorIs(t, <-causes, protocol.LeaseLost)
	}
	require.ElementsMatch(t, []string{"t/0@0", "t/0@1"}, []string{<-lost, <-lost})
	n := 0
	for n < 2 { // the handlers' nacks, each its own answer
		said, request := conn.AwaitSettle()
		reply := &protocol.SettleReply{}
		for i, it := range said.Items {
			require.Equal(t, protocol.SettleNack, it.Verb)
			reply.Refused = append(reply.Refused, protocol.SettleRefusal{Item: uint32(i), Status: protocol.LeaseLost})
			if it.Records == 1 {
				n++
			}
		}
		conn.Reply(request, reply)
	}
	w.conn = conn
	w.ends(t)
	require.Empty(t, lost, "it is told once")
}

func TestWorkLeasesAreExtendedAtHalfOfTheirVisibility(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		_, c := dial(t, s)
		r := startConsuming(t, s, queue(t, c, client.QueuePartition(0)))
		conn := s.Greet()
		conn.Open(1)
		m := conn.Consume(protocol.QueueSubscribeReply{VisibilityMillis: visible})
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 0, 2, 1), grant(8, 2, 1, 1)}, clienttest.Stored(0, "a", "b", "c"))
		a, b, d := r.delivery(t), r.delivery(t), r.delivery(t)
		before := a.Deadline()
		wait := during(t, func() error { return d.Ack(context.Background()) })
		conn.Settle()
		require.NoError(t, wait())
		require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleExtend, Lease: 7, Base: 0}}, conn.Settle().Items, "only what is unsettled")
		synctest.Wait()
		require.Equal(t, visible*time.Millisecond/2, b.Deadline().Sub(before))
	})
}

func TestWorkLeasesAreNotExtendedLongerThanAsked(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		lost := make(chan string, 1)
		_, c := dial(t, s)
		r := startConsuming(t, s, queue(t, c, client.QueuePartition(0), client.AutoExtend(0),
			client.WithQueueHooks(client.QueueHooks{LeaseLost: func(d *client.Delivery, err error) { lost <- fmt.Sprint(d, " ", errors.Is(err, protocol.LeaseLost)) }})))
		conn := s.Greet()
		conn.Open(1)
		m := conn.Consume(protocol.QueueSubscribeReply{VisibilityMillis: visible})
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 0, 1, 1)}, clienttest.Stored(0, "a"))
		r.delivery(t)
		require.Equal(t, "t/0@0 true", <-lost)
		credit := protocol.HeaderOf(conn.Next())
		require.Equal(t, protocol.MagicCredit, credit.Magic(), "nothing was extended, and the place is free")
	})
}

func TestWorkDrainFinishesHandlersAndReleasesUnstartedMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		begun, finish := make(chan struct{}), make(chan struct{})
		w := work(t, s, 1, func(ctx context.Context, d *client.Delivery) error {
			begun <- struct{}{}
			<-finish
			return ctx.Err()
		}, client.Prefetch(10))
		w.conn.Lease(w.sub, []protocol.Grant{grant(7, 0, 3, 1)}, clienttest.Stored(0, "a", "b", "c"))
		<-begun
		w.stop()
		w.conn.LetLeave()
		w.left = true
		require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleRelease, Lease: 7, Base: 1, Records: 2}}, w.conn.Settle().Items)
		w.conn.Lease(w.sub, []protocol.Grant{grant(8, 5, 1, 1)}, clienttest.Stored(5, "late"))
		require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleRelease, Lease: 8, Base: 5, Records: 1}}, w.conn.Settle().Items)
		finish <- struct{}{}
		require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleAck, Lease: 7, Base: 0, Records: 1}}, w.conn.Settle().Items, "its context was not cancelled")
		w.ends(t)
	})
}

func TestWorkDrainTimeoutCancelsHandlersAndReleasesTheirMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		begun := make(chan struct{})
		w := work(t, s, 1, func(ctx context.Context, d *client.Delivery) error {
			begun <- struct{}{}
			<-ctx.Done()
			return ctx.Err()
		}, client.DrainTimeout(10*time.Second)) // before the lease is extended
		w.conn.Lease(w.sub, []protocol.Grant{grant(7, 0, 1, 1)}, clienttest.Stored(0, "a"))
		<-begun
		w.stop()
		w.conn.LetLeave()
		w.left = true
		require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleRelease, Lease: 7, Base: 0, Records: 1}}, w.conn.Settle().Items)
		err := w.wait()
		var left *client.UnfinishedError
		require.ErrorAs(t, err, &left)
		require.Len(t, left.Deliveries, 1)
		require.EqualError(t, err, "client: Work ended with 1 unfinished message: t/0@0")
	})
}

func TestWorkListsUnfinishedDeliveries(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		w := work(t, s, 1, func(context.Context, *client.Delivery) error { return nil })
		w.conn.Lease(w.sub, []protocol.Grant{grant(7, 0, 1, 1)}, clienttest.Stored(0, "a"))
		w.conn.AwaitSettle() // and no answer
		w.stop()
		require.ErrorContains(t, w.wait(), "t/0@0")
	})
}

func TestWorkRefusesInvalidArguments(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		_, c := dial(t, s)
		require.ErrorIs(t, queue(t, c).Work(within(t), 0, func(context.Context, *client.Delivery) error { return nil }), protocol.BadRequest)
		require.ErrorIs(t, queue(t, c).Work(within(t), 1, nil), protocol.BadRequest)
	})
}

// TestWorkSurvivesMalformedLeases: whatever a broker says, nothing panics, no memory is
// taken for what it announces, and the consumer goes on with the next connection.
func TestWorkSurvivesMalformedLeases(t *testing.T) { hostileLeasesToAConsumer(t, false) }

func hostileLeasesToAConsumer(t *testing.T, checkMemory bool) {
	run := func(grants ...protocol.Grant) []byte {
		return clienttest.LeaseRun(1, grants, clienttest.Stored(0, "a", "b"))
	}
	torn := slices.Insert(run(grant(1, 0, 1, 1)), protocol.HeaderSize, 0)
	protocol.HeaderOf(torn).SetLeases(protocol.GrantSize + 1)
	control := clienttest.LeaseRun(1, []protocol.Grant{grant(1, 0, 1, 1)}, clienttest.Stored(0, "a"))
	control[protocol.HeaderSize+protocol.GrantSize] = 0xEE // magic of the frame
	var many []protocol.Grant
	for i := range 2900 {
		many = append(many, grant(uint64(i), uint64(i), 1, 1))
	}
	for name, said := range map[string][]byte{
		"garbage as a table":       torn,
		"absurd count":             run(grant(1, 0, 1<<32-1, 1)),
		"over the last offset":     run(grant(1, 1<<64-2, 60, 1)),
		"no messages":              run(grant(1, 0, 0, 1)),
		"the same message twice":   run(grant(1, 0, 2, 1), grant(2, 1, 1, 1)),
		"more than its credit":     run(grant(1, 0, 9, 1), grant(2, 50, 8, 1)),
		"many":                     run(many...),
		"leases for a stranger":    clienttest.LeaseRun(77, []protocol.Grant{grant(1, 0, 1, 1)}, clienttest.Stored(0, "a")),
		"a frame of no class":      control,
		"a settle out of nowhere":  responseTo(protocol.OpSettle, 12345, &protocol.SettleReply{Refused: []protocol.SettleRefusal{{Item: 9}}}),
		"garbage behind the lease": append(run(grant(1, 0, 1, 1)), bytes.Repeat([]byte{0xFF}, 100)...),
	} {
		runSubtest(t, name, func(t *testing.T) {
			s := listenScript(t)
			conn, m, r := consume(t, s)
			require.Equal(t, uint32(1), m.Subscription)
			before := allocated()
			conn.Write(said)
			if name == "a settle out of nowhere" { // nobody waits for it
				conn.Drop()
			} else {
				conn.AwaitEnd()
			}
			if checkMemory {
				require.Less(t, allocated()-before, uint64(4<<20))
			}
			conn, m = lend(s, 0)
			conn.Lease(m.Subscription, []protocol.Grant{grant(9, 0, 1, 1)}, clienttest.Stored(0, "good"))
			for {
				if d := r.delivery(t); string(d.Value) == "good" {
					break
				}
			}
		})
	}
}

func TestWorkGrantsWithoutFramesAreNackedAndFramesWithoutGrantsIgnored(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, m, r := consume(t, s, client.Prefetch(64))
		conn.Deliver(m.Subscription, 0, 5, clienttest.Stored(0, "not ours"))
		conn.Lease(m.Subscription, nil, clienttest.Stored(1, "nor this"))
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 2, 60, 1)})
		require.ErrorContains(t, r.fails(t), "[2, 62): the records are missing")
		said := conn.Settle()
		require.Equal(t, uint32(60), said.Items[0].Records)
		require.Equal(t, protocol.SettleNack, said.Items[0].Verb)
		conn.Lease(m.Subscription, []protocol.Grant{grant(8, 2, 1, 2)}, clienttest.Stored(2, "v"), clienttest.Stored(2, "twice"))
		require.Equal(t, "v", string(r.delivery(t).Value))
		require.Equal(t, uint32(60), protocol.HeaderOf(conn.Next()).RecordCount(), "their places are free again")
	})
}

func TestSettleIsRetriedAfterAMalformedResponse(t *testing.T) {
	for name, reply := range map[string]protocol.SettleReply{
		"item that was not sent": {Refused: []protocol.SettleRefusal{{Item: 1, Status: protocol.LeaseLost}}},
		"refusal without a code": {Refused: []protocol.SettleRefusal{{Item: 0}}},
	} {
		runSubtest(t, name, func(t *testing.T) {
			s := listenScript(t)
			conn, m, r := consume(t, s)
			conn.Lease(m.Subscription, []protocol.Grant{grant(7, 0, 1, 1)}, clienttest.Stored(0, "a"))
			d := r.delivery(t)
			wait := during(t, func() error { return d.Ack(context.Background()) })
			conn.Settle(reply.Refused...)
			conn.AwaitEnd()
			conn, _ = lend(s, 1)
			conn.Settle()
			require.NoError(t, wait())
		})
	}
}

// fill publishes n messages to topic t.
func fill(t testing.TB, c *client.Client, n int) {
	t.Helper()
	p := producer(t, c)
	var b client.Batch
	for i := range n {
		require.NoError(t, b.Add(nil, fmt.Append(nil, i, " ", "0123456789012345678901234567890123456789012345678901234567890123456789")))
		if b.Len() == 100 || i == n-1 {
			require.NoError(t, p.AsyncBatch("t", 0, &b, nil))
		}
	}
	require.NoError(t, p.Close(within(t)))
}

func TestWorkRedeliversANackedMessageWithTheNextAttempt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		fill(t, c, 1)
		attempts := 0
		for d, err := range queue(t, c).Deliveries(within(t)) {
			require.NoError(t, err)
			attempts++
			require.Equal(t, attempts, d.Attempt)
			if attempts == 3 {
				require.NoError(t, d.Ack(within(t)))
				break
			}
			require.NoError(t, d.Nack(within(t), "again"))
		}
	})
}

func TestWorkHandlesEveryMessageDespiteFaults(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		const n = 3000
		fill(t, c, n)
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		wait := during(t, func() error {
			return queue(t, c, client.Prefetch(50), client.MaxAttempts(0)).Work(ctx, 8, func(ctx context.Context, d *client.Delivery) error {
				switch x := rand.New(rand.NewPCG(d.Offset, uint64(d.Attempt))).IntN(1000); {
				case x < 50:
					return errors.New("again")
				case x < 100:
					panic("again")
				case x < 102:
					b.DropConnections()
				}
				return nil
			})
		})
		testenv.Sleep(10 * time.Minute) // enough for every retry
		cancel()
		require.NoError(t, wait())
		require.Equal(t, uint64(n), subscriptionOf(t, c, "t").Acked)
	})
}

func TestSettleFromManyGoroutinesDuringShutdown(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		fill(t, c, 20_000)
		for range 10 {
			var wg sync.WaitGroup
			var told, taken atomic.Int64
			work := make(chan *client.Delivery, 100)
			for g := range 100 {
				wg.Go(func() {
					for d := range work {
						if g%2 == 0 {
							err := d.Ack(context.Background())
							require.True(t, err == nil || errors.Is(err, client.ErrClosed), "%v", err)
						} else if d.AckAsync(func(error) { told.Add(1) }) == nil {
							taken.Add(1)
						}
					}
				})
			}
			ctx, cancel := context.WithCancel(context.Background())
			n := 0
			for d, err := range queue(t, c, client.Prefetch(200)).Deliveries(ctx) {
				if err != nil {
					require.ErrorIs(t, err, context.Canceled)
					continue
				}
				work <- d
				if n++; n == 500 {
					cancel()
				}
			}
			cancel()
			close(work)
			wg.Wait()
			require.Equal(t, taken.Load(), told.Load(), "each is told once, before the loop is over")
		}
	})
}

func TestWorkLeaksNoGoroutine(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		fill(t, c, 10)
		q := queue(t, c, client.MaxAttempts(0))
		before := bubbleGoroutines(t)
		for i := range 100 {
			ctx, cancel := context.WithCancel(within(t))
			if i%2 == 0 {
				for _, err := range q.Deliveries(ctx) {
					if err != nil {
						break
					}
					cancel()
				}
			} else {
				require.NoError(t, q.Work(ctx, 4, func(ctx context.Context, d *client.Delivery) error {
					cancel()
					return client.Release(nil)
				}))
			}
			cancel()
		}
		require.LessOrEqual(t, bubbleGoroutines(t), before)
	})
}

func TestAckAndSendPublishesFirst(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		fill(t, c, 2)
		p := producer(t, c)
		for d, err := range queue(t, c).Deliveries(within(t)) {
			require.NoError(t, err)
			if d.Offset == 0 {
				err := d.AckAndSend(within(t), p, client.Message{Topic: "out", Value: []byte("a")}, client.Message{Topic: "_millrace"})
				require.ErrorIs(t, err, protocol.BadName)
				require.Zero(t, subscriptionOf(t, c, "t").Acked)
			}
			require.NoError(t, d.AckAndSend(within(t), p, client.Message{Topic: "out", Value: []byte("b")}, client.Message{Topic: "out", Value: []byte("c")}))
			if d.Offset == 1 {
				break
			}
		}
		require.Equal(t, uint64(2), subscriptionOf(t, c, "t").Acked)
		require.Equal(t, uint64(5), recordsIn(t, c, "out"))
	})
}
