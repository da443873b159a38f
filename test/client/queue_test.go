package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

const visible = 30_000 // ms

func queue(t testing.TB, c *client.Client, opts ...client.QueueOption) *client.Queue {
	t.Helper()
	q, err := c.Queue("t", "g", opts...)
	require.NoError(t, err)
	return q
}

// leased is what a loop over Deliveries got.
type leased struct {
	d   *client.Delivery
	err error
}

// consuming is a loop over Deliveries on a goroutine of its own; it hands everything out and
// settles nothing.
type consuming struct {
	events chan leased // closed at the end
	cancel context.CancelFunc
}

func startConsuming(t testing.TB, s *clienttest.Script, q *client.Queue) *consuming {
	ctx, cancel := context.WithCancel(context.Background())
	r := &consuming{events: make(chan leased, 1000), cancel: cancel}
	go func() {
		defer close(r.events)
		for d, err := range q.Deliveries(ctx) {
			r.events <- leased{d, err}
		}
	}()
	t.Cleanup(func() {
		s.DropConnections() // nobody plays the broker any more
		cancel()
		for range r.events {
		}
	})
	return r
}

func (r *consuming) next(t testing.TB) leased {
	t.Helper()
	select {
	case e, ok := <-r.events:
		require.True(t, ok, "the loop ended")
		return e
	case <-time.After(patience):
		require.FailNow(t, "nothing came")
	}
	return leased{}
}

func (r *consuming) delivery(t testing.TB) *client.Delivery {
	t.Helper()
	e := r.next(t)
	require.NoError(t, e.err)
	return e.d
}

// fails waits for an error, which is not the end of the loop.
func (r *consuming) fails(t testing.TB) error {
	t.Helper()
	e := r.next(t)
	require.Error(t, e.err)
	require.Nil(t, e.d)
	return e.err
}

// ends waits for the end of the loop.
func (r *consuming) ends(t testing.TB) {
	t.Helper()
	select {
	case e, ok := <-r.events:
		require.False(t, ok, "%v instead of the end", e)
	case <-time.After(patience):
		require.FailNow(t, "the loop does not end")
	}
}

// lend accepts the connection of a consumer and its subscription.
func lend(s *clienttest.Script, resumed uint32) (*clienttest.Conn, protocol.QueueSubscribe) {
	conn := s.Greet()
	conn.Open(1)
	return conn, conn.Consume(protocol.QueueSubscribeReply{Generation: 1, VisibilityMillis: visible, Resumed: resumed})
}

// consume opens a client and a loop of it; conn is the loop's connection.
func consume(t *testing.T, s *clienttest.Script, opts ...client.QueueOption) (*clienttest.Conn, protocol.QueueSubscribe, *consuming) {
	t.Helper()
	_, c := dial(t, s)
	r := startConsuming(t, s, queue(t, c, append([]client.QueueOption{client.QueuePartition(0)}, opts...)...))
	conn, m := lend(s, 0)
	return conn, m, r
}

// during runs f beside the test, which plays the broker meanwhile.
func during(t testing.TB, f func() error) (wait func() error) {
	done := make(chan error, 1)
	go func() { done <- f() }()
	return func() error {
		t.Helper()
		select {
		case err := <-done:
			return err
		case <-time.After(patience):
			require.FailNow(t, "it does not return")
		}
		return nil
	}
}

func grant(lease, base uint64, records uint32, attempt uint16) protocol.Grant {
	return protocol.Grant{Lease: lease, Base: base, Records: records, Attempt: attempt}
}

func TestQueueChecksNamesAndOptionsWithoutTheBroker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		_, c := dial(t, s)
		_, err := c.Queue("../t", strings.Repeat("g", 256), client.Prefetch(0), client.MaxAttempts(256), client.QueuePartition(1024))
		require.ErrorIs(t, err, protocol.BadName)
		require.ErrorContains(t, err, "Prefetch")
		require.ErrorIs(t, err, protocol.UnknownPartition)
		for name, o := range map[string]client.QueueOption{
			"visibility":  client.Visibility(time.Millisecond),
			"attempts":    client.MaxAttempts(-1),
			"backoff":     client.RetryBackoff(time.Minute, time.Second),
			"negative":    client.RetryBackoff(-1, time.Second),
			"jitter":      client.RetryJitter(101),
			"prefetch":    client.Prefetch(1_000_000),
			"dead letter": client.DeadLetters("_millrace"),
			"none":        client.DeadLetters(""),
			"holder":      client.Holder(strings.Repeat("h", 201)),
			"drain":       client.DrainTimeout(0),
			"extend":      client.AutoExtend(-1),
		} {
			_, err := c.Queue("t", "g", o)
			require.Error(t, err, name)
		}
		_, err = c.Queue("t", "g", client.Ordered(), client.Ordered())
		require.ErrorContains(t, err, "twice")
	})
}

func TestQueueSubscribesWithItsOptions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		_, c := dial(t, s)
		startConsuming(t, s, queue(t, c, client.Subscriber(), client.BeginAt(protocol.At(7)), client.Visibility(90*time.Second), client.MaxAttempts(3),
			client.RetryBackoff(100*time.Microsecond, time.Minute), client.RetryJitter(20), client.Ordered(), client.StrictLanes(), client.LeaseCommitted(),
			client.DeadExpired(), client.DeadLetters("graveyard"), client.DisconnectTimeout(time.Hour), client.NoCreate(), client.Holder("me"), client.Prefetch(10)))
		conn := s.Greet()
		open := conn.Request(protocol.OpOpen)
		var o protocol.Open
		require.NoError(t, o.Decode(open.Payload))
		require.Equal(t, protocol.OpenNoCreate, o.Flags)
		conn.Reply(open, &protocol.OpenReply{Handle: 1, Partitions: 3})
		for range 3 {
			conn.Open(3)
		}
		for n := range uint32(3) {
			m := conn.Consume(protocol.QueueSubscribeReply{VisibilityMillis: visible})
			require.Equal(t, n+1, m.Subscription)
			require.NotZero(t, m.Consumer)
			require.Zero(t, m.Credit, "nothing comes before all are answered")
			require.Equal(t, protocol.QueueNoCreate, m.Flags)
			require.Equal(t, "me", m.Holder)
			require.Equal(t, protocol.SubscriptionSpec{Kind: protocol.KindSubscriber, Name: "g", From: protocol.At(7), DeadLetter: "graveyard",
				Settings: protocol.SubscriptionSettings{{ID: protocol.SettingVisibility, Value: 90_000}, {ID: protocol.SettingMaxAttempts, Value: 3},
					{ID: protocol.SettingBackoffMin, Value: 1}, {ID: protocol.SettingBackoffMax, Value: 60_000}, {ID: protocol.SettingBackoffJitter, Value: 20},
					{ID: protocol.SettingOrdered, Value: 1}, {ID: protocol.SettingStrictLanes, Value: 1}, {ID: protocol.SettingLeaseCommitted, Value: 1},
					{ID: protocol.SettingDeadExpired, Value: 1}, {ID: protocol.SettingDisconnectTimeout, Value: 3_600_000}}}, m.Spec)
		}
		for n := range uint32(3) {
			sub, credit := conn.Credit()
			require.Equal(t, n+1, sub)
			require.Equal(t, uint32(4), credit, "the window is shared, rounded up")
		}
	})
}

func TestQueueDeliversOnlyMessagesInTheLeaseTable(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, m, r := consume(t, s)
		conn.WriteSlow(clienttest.LeaseRun(m.Subscription, []protocol.Grant{grant(8, 15, 1, 3), grant(7, 10, 2, 1)},
			clienttest.Stored(8, "8", "9", "10", "11"), clienttest.Stored(12, "12", "13", "14", "15"), clienttest.Stored(99, "99")))
		for _, want := range []string{"t/0@10 10 1", "t/0@11 11 1", "t/0@15 15 3"} {
			d := r.delivery(t)
			require.Equal(t, want, fmt.Sprintf("%v %s %d", d, d.Value, d.Attempt))
			require.Equal(t, client.Normal, d.Lane)
			require.WithinDuration(t, time.Now().Add(visible*time.Millisecond), d.Deadline(), 0)
		}
	})
}

func TestSettleSendsEachVerbAndWaitsForTheResponse(t *testing.T) {
	ctx := context.Background()
	for want, settle := range map[protocol.SettleItem]func(d *client.Delivery) error{
		{Verb: protocol.SettleAck, Records: 1}:                                                 func(d *client.Delivery) error { return d.Ack(ctx) },
		{Verb: protocol.SettleNack, Records: 1, Millis: protocol.BackoffMillis, Reason: "why"}: func(d *client.Delivery) error { return d.Nack(ctx, "why") },
		{Verb: protocol.SettleNack, Records: 1, Millis: 1500, Reason: "why"}:                   func(d *client.Delivery) error { return d.NackIn(ctx, 1500*time.Millisecond, "why") },
		{Verb: protocol.SettleRelease, Records: 1}:                                             func(d *client.Delivery) error { return d.Release(ctx) },
		{Verb: protocol.SettleDead, Records: 1, Reason: "why"}:                                 func(d *client.Delivery) error { return d.Dead(ctx, "why") },
		{Verb: protocol.SettleExtend, Millis: 60_000}:                                          func(d *client.Delivery) error { return d.Extend(ctx, time.Minute) },
	} {
		runSubtest(t, want.Verb.String(), func(t *testing.T) {
			s := listenScript(t)
			conn, m, r := consume(t, s)
			conn.Lease(m.Subscription, []protocol.Grant{grant(7, 3, 1, 1)}, clienttest.Stored(3, "v"))
			d := r.delivery(t)
			wait := during(t, func() error { return settle(d) })
			said := conn.Settle()
			require.NoError(t, wait())
			want.Lease, want.Base = 7, 3
			require.Equal(t, []protocol.SettleItem{want}, said.Items)
			if want.Verb == protocol.SettleExtend {
				require.WithinDuration(t, time.Now().Add(time.Minute), d.Deadline(), 0)
				return
			}
			require.ErrorIs(t, d.Ack(ctx), client.ErrSettled)
			require.ErrorIs(t, d.Nack(ctx, ""), client.ErrSettled)
			require.ErrorIs(t, d.Extend(ctx, 0), client.ErrSettled)
			require.ErrorContains(t, d.Extend(ctx, 13*time.Hour), "0 to 12 hours")
			require.ErrorContains(t, d.NackIn(ctx, -1, ""), "0 to 1176 hours")
			require.ErrorIs(t, d.AckAsync(nil), client.ErrSettled)
			credit := protocol.HeaderOf(conn.Next())
			require.Equal(t, protocol.MagicCredit, credit.Magic(), "a message more may be leased")
			require.Equal(t, uint32(1), credit.RecordCount())
		})
	}
}

// Guarantee: a lease belongs to one worker, and outlasts reconnects until it ends.
func TestSettleReportsALostLease(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		lost := make(chan string, 1)
		conn, m, r := consume(t, s, client.WithQueueHooks(client.QueueHooks{LeaseLost: func(d *client.Delivery, err error) { lost <- d.String() }}))
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 3, 1, 1)}, clienttest.Stored(3, "v"))
		d := r.delivery(t)
		wait := during(t, func() error { return d.Ack(context.Background()) })
		conn.Settle(protocol.SettleRefusal{Item: 0, Status: protocol.LeaseLost, Detail: "expired 2s ago"})
		err := wait()
		require.ErrorIs(t, err, protocol.LeaseLost)
		require.NotErrorIs(t, err, protocol.UnknownOutcome)
		require.ErrorContains(t, err, "t/0@3: ack: LEASE_LOST: expired 2s ago")
		require.Equal(t, "t/0@3", <-lost)
		require.ErrorIs(t, d.Ack(context.Background()), client.ErrSettled)
	})
}

func TestSettleCanBeRepeatedAfterATransientRefusal(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, m, r := consume(t, s)
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 3, 1, 1)}, clienttest.Stored(3, "v"))
		d := r.delivery(t)
		wait := during(t, func() error { return d.Ack(context.Background()) })
		_, request := conn.AwaitSettle()
		conn.Refuse(request, &protocol.Error{Code: protocol.NoSpace})
		require.ErrorIs(t, wait(), protocol.NoSpace)
		wait = during(t, func() error { return d.Ack(context.Background()) })
		conn.Settle(protocol.SettleRefusal{Status: protocol.ReadOnly})
		require.ErrorIs(t, wait(), protocol.ReadOnly)
		wait = during(t, func() error { return d.Ack(context.Background()) })
		conn.Settle()
		require.NoError(t, wait())
	})
}

// refuseReclaims answers the consumer's attempts to take back n messages.
func refuseReclaims(t *testing.T, conn *clienttest.Conn, n int) {
	for n > 0 {
		said, request := conn.AwaitSettle()
		reply := &protocol.SettleReply{}
		for i, it := range said.Items {
			require.True(t, jobwire.IsReclaimLease(it.Lease, it.Base), "%+v", it)
			reply.Refused = append(reply.Refused, protocol.SettleRefusal{Item: uint32(i), Status: protocol.LeaseLost})
			n--
		}
		conn.Reply(request, reply)
	}
}

// Guarantee: a lease belongs to one worker, and outlasts reconnects until it ends.
func TestQueueReconnectKeepsLeasesAndSettlesAgain(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, m, r := consume(t, s)
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 0, 2, 1), grant(8, 2, 1, 1)}, clienttest.Stored(0, "a", "b", "c"))
		a, b, c := r.delivery(t), r.delivery(t), r.delivery(t)
		again := during(t, func() error { return a.Ack(context.Background()) })
		conn.AwaitSettle()
		gone := during(t, func() error { return c.Ack(context.Background()) })
		conn.AwaitSettle()
		conn.Drop()

		conn, n := lend(s, 3)
		require.Equal(t, m.Consumer, n.Consumer)
		require.Equal(t, m.Credit-3, n.Credit, "what is held takes no credit")
		said := conn.Settle(protocol.SettleRefusal{Item: 1, Status: protocol.LeaseLost})
		require.Equal(t, protocol.SettleItem{Verb: protocol.SettleAck, Lease: 7, Base: 0, Records: 1}, said.Items[0])
		require.Equal(t, protocol.SettleItem{Verb: protocol.SettleAck, Lease: 8, Base: 2, Records: 1}, said.Items[1])
		require.Equal(t, protocol.SettleItem{Verb: protocol.SettleExtend, Lease: 7, Base: 0}, said.Items[2], "leases are confirmed")
		refuseReclaims(t, conn, 1)
		require.NoError(t, again())
		err := gone()
		require.ErrorIs(t, err, protocol.UnknownOutcome)
		require.ErrorIs(t, err, protocol.LeaseLost)

		kept := during(t, func() error { return b.Ack(context.Background()) })
		conn.Settle()
		require.NoError(t, kept())
	})
}

func TestQueueReportsLeasesLostWithTheConnection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		lost := make(chan string, 10)
		conn, m, r := consume(t, s, client.Prefetch(2), client.WithQueueHooks(client.QueueHooks{LeaseLost: func(d *client.Delivery, err error) { lost <- d.String() }}))
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 0, 1, 1)}, clienttest.Stored(0, "a"))
		d := r.delivery(t)
		conn.Drop()
		conn, n := lend(s, 0)
		refuseReclaims(t, conn, 1)
		require.Equal(t, "t/0@0", <-lost)
		require.Equal(t, uint32(1), n.Credit)
		credit := protocol.HeaderOf(conn.Next())
		require.Equal(t, protocol.MagicCredit, credit.Magic(), "a lost lease frees its place")
		require.Equal(t, uint32(1), credit.RecordCount())
		conn.Lease(n.Subscription, []protocol.Grant{grant(9, 0, 1, 2)}, clienttest.Stored(0, "a"))
		require.Equal(t, 2, r.delivery(t).Attempt)
		wait := during(t, func() error { return d.Ack(context.Background()) }) // the broker decides
		said := conn.Settle(protocol.SettleRefusal{Status: protocol.LeaseLost})
		require.Equal(t, uint64(7), said.Items[0].Lease, "it does not reclaim the job from its second attempt")
		require.ErrorIs(t, wait(), protocol.LeaseLost)
		require.Empty(t, lost, "it is told once")
	})
}

func TestQueueReleasesARedeliveryOfItsRunningJob(t *testing.T) {
	for name, overtaken := range map[string]bool{"before the reclaim is answered": false, "after the reclaim is answered": true} {
		runSubtest(t, name, func(t *testing.T) {
			s := listenScript(t)
			conn, m, r := consume(t, s)
			conn.Lease(m.Subscription, []protocol.Grant{grant(7, 0, 1, 1)}, clienttest.Stored(0, "a"))
			running := r.delivery(t)
			conn.Drop()
			conn, m = lend(s, 0)
			said, extension := conn.AwaitSettle()
			require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleExtend, Lease: jobwire.ReclaimLease(7, 0)}}, said.Items)
			if overtaken {
				conn.Reply(extension, &protocol.SettleReply{})
				testenv.Sleep(time.Second)
			}

			conn.Lease(m.Subscription, []protocol.Grant{grant(9, 0, 2, 2)}, clienttest.Stored(0, "a", "b"))
			require.Equal(t, "b", string(r.delivery(t).Value), "only the retry of another job starts")
			if !overtaken {
				conn.Reply(extension, &protocol.SettleReply{})
			}
			said = conn.Settle(protocol.SettleRefusal{Status: protocol.LeaseLost}) // the reclaim has taken it back already
			require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleRelease, Lease: 9, Records: 1}}, said.Items)

			acked := during(t, func() error { return running.Ack(context.Background()) })
			require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleAck, Lease: jobwire.ReclaimLease(7, 0), Records: 1}}, conn.Settle().Items)
			require.NoError(t, acked())
		})
	}
}

// An outage can delay a delivery beyond its lease without ending the connection. The next attempt then follows at once.
func TestWorkCancelsARunningJobThatArrivedExpired(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		started := make(chan context.Context, 2)
		goOn := make(chan struct{})
		w := work(t, listenScript(t), 2, func(ctx context.Context, _ *client.Delivery) error {
			started <- ctx
			select {
			case <-goOn:
			case <-ctx.Done():
			}
			return ctx.Err()
		})
		w.conn.Lease(w.sub, []protocol.Grant{grant(7, 0, 1, 1)}, clienttest.Stored(0, "a"))
		first := <-started
		w.conn.Lease(w.sub, []protocol.Grant{grant(9, 0, 1, 2)}, clienttest.Stored(0, "a"))
		second := <-started
		testenv.Sleep(time.Millisecond)
		firstErr, secondErr := context.Cause(first), second.Err()
		w.conn.Settle(protocol.SettleRefusal{Status: protocol.LeaseLost}) // the failure of the first handler
		close(goOn)
		require.ErrorIs(t, firstErr, protocol.LeaseLost)
		require.NoError(t, secondErr)
		require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleAck, Lease: 9, Records: 1}}, w.conn.Settle().Items)
		w.ends(t)
	})
}

func TestWorkStartsOnlyTheLaterAttemptOfAWaitingJob(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		started := make(chan string, 3)
		goOn := make(chan struct{})
		w := work(t, listenScript(t), 1, func(_ context.Context, d *client.Delivery) error {
			started <- fmt.Sprintf("%s, attempt %d", d.Value, d.Attempt)
			<-goOn
			return nil
		}, client.Prefetch(3))
		w.conn.Lease(w.sub, []protocol.Grant{grant(7, 0, 1, 1), grant(8, 1, 1, 1)}, clienttest.Stored(0, "a", "b"))
		require.Equal(t, "a, attempt 1", <-started)
		w.conn.Lease(w.sub, []protocol.Grant{grant(9, 1, 1, 2)}, clienttest.Stored(1, "b"))
		said := w.conn.Settle(protocol.SettleRefusal{Status: protocol.LeaseLost})
		close(goOn)
		require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleRelease, Lease: 8, Base: 1, Records: 1}}, said.Items)
		require.Equal(t, "b, attempt 2", <-started)
		for acks := 0; acks < 2; {
			acks += len(w.conn.Settle().Items)
		}
		w.ends(t)
	})
}

func TestQueueReleasesLeasedMessagesThatNeverArrived(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, m, r := consume(t, s)
		run := clienttest.LeaseRun(m.Subscription, []protocol.Grant{grant(7, 0, 3, 1)}, clienttest.Stored(0, "a"), clienttest.Stored(1, "b", "c"))
		conn.Write(run[:len(run)-1])
		require.Equal(t, "a", string(r.delivery(t).Value))
		conn.Drop()
		conn, _ = lend(s, 3)
		said := conn.Settle()
		require.Equal(t, protocol.SettleItem{Verb: protocol.SettleRelease, Lease: 7, Base: 1, Records: 2}, said.Items[0])
	})
}

func TestQueueReleasesUndeliveredMessagesWhenTheLoopEnds(t *testing.T) {
	for _, name := range []string{"break", "cancel"} {
		runSubtest(t, name, func(t *testing.T) {
			s := listenScript(t)
			_, c := dial(t, s)
			q := queue(t, c, client.QueuePartition(0))
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			seen := make(chan *client.Delivery, 1)
			goOn := make(chan struct{})
			wait := during(t, func() error {
				for d, err := range q.Deliveries(ctx) {
					if err != nil {
						return err
					}
					seen <- d
					<-goOn
					if name == "break" {
						break
					}
				}
				return nil
			})
			conn, m := lend(s, 0)
			conn.Lease(m.Subscription, []protocol.Grant{grant(7, 0, 3, 1)}, clienttest.Stored(0, "a", "b", "c"))
			first := <-seen
			if name == "cancel" {
				cancel()
			} else {
				close(goOn)
			}
			left, request := conn.Leave()
			require.Equal(t, m.Subscription, left.Subscription, "before anything is given back")
			said := conn.Settle()
			require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleRelease, Lease: 7, Base: 1, Records: 2}}, said.Items)
			if name == "cancel" { // the first one is still in the loop's hands
				done := during(t, func() error { return first.Ack(context.Background()) })
				conn.Settle()
				require.NoError(t, done())
				close(goOn)
			}
			conn.Lease(m.Subscription, []protocol.Grant{grant(8, 3, 1, 1)}, clienttest.Stored(3, "late"))
			conn.Reply(request, nil)
			said = conn.Settle()
			require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleRelease, Lease: 8, Base: 3, Records: 1}}, said.Items)
			require.Equal(t, m.Subscription, said.Subscription)
			conn.ExpectEnd()
			err := wait()
			if name == "cancel" {
				require.ErrorIs(t, err, context.Canceled)
				require.ErrorIs(t, first.Ack(context.Background()), client.ErrSettled)
			} else {
				require.NoError(t, err)
				require.ErrorIs(t, first.Ack(context.Background()), client.ErrClosed)
			}
		})
	}
}

func TestQueueWaitsForSettlementsUpToDrainTimeout(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		_, c := dial(t, s)
		q := queue(t, c, client.QueuePartition(0), client.DrainTimeout(10*time.Millisecond)) // at least a second
		told := make(chan error, 1)
		wait := during(t, func() error {
			for d, err := range q.Deliveries(context.Background()) {
				if err != nil {
					return err
				}
				if err := d.AckAsync(func(err error) { told <- err }); err != nil {
					return err
				}
				break
			}
			return nil
		})
		conn, m := lend(s, 0)
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 0, 1, 1)}, clienttest.Stored(0, "a"))
		conn.AwaitSettle() // and no answer
		require.NoError(t, wait())
		err := <-told
		require.ErrorIs(t, err, protocol.UnknownOutcome)
		require.ErrorIs(t, err, client.ErrClosed)
	})
}

func TestQueuePermanentRefusalsEndTheLoop(t *testing.T) {
	for _, code := range []protocol.Code{protocol.UnknownSubscription, protocol.Exists} {
		runSubtest(t, code.Name(), func(t *testing.T) {
			s := listenScript(t)
			_, c := dial(t, s)
			r := startConsuming(t, s, queue(t, c, client.QueuePartition(0), client.NoCreate()))
			conn := s.Greet()
			conn.Open(1)
			_, request := conn.AwaitConsume()
			conn.Refuse(request, &protocol.Error{Code: code})
			require.ErrorIs(t, r.fails(t), code)
			r.ends(t)
			conn.ExpectEnd()
		})
	}
}

func TestQueuePermanentRefusalEndsARunningConsumer(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		_, c := dial(t, s)
		r := startConsuming(t, s, queue(t, c, client.QueuePartition(0)))
		conn := s.Greet()
		conn.Open(1)
		_, request := conn.AwaitConsume()
		conn.Reply(request, &protocol.QueueSubscribeReply{VisibilityMillis: visible})
		conn.Refuse(request, &protocol.Error{Code: protocol.Throttled}) // passes
		conn = s.Greet()
		conn.Open(1)
		m, request := conn.AwaitConsume()
		conn.Reply(request, &protocol.QueueSubscribeReply{VisibilityMillis: visible})
		conn.Lease(m.Subscription, []protocol.Grant{grant(1, 0, 1, 1)}, clienttest.Stored(0, "a"))
		d := r.delivery(t)
		conn.Refuse(request, &protocol.Error{Code: protocol.UnknownSubscription, Detail: "it was removed"})
		require.ErrorContains(t, r.fails(t), "it was removed")
		r.ends(t)
		require.ErrorIs(t, d.Ack(within(t)), client.ErrClosed)
		var failed *client.SettleError
		require.ErrorAs(t, d.Release(within(t)), &failed)
		require.Equal(t, protocol.SettleRelease, failed.Verb)
	})
}

func TestQueueNacksAndReportsADamagedFrameAndContinues(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, m, r := consume(t, s)
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 0, 4, 1), grant(8, 9, 1, 1)},
			clienttest.Stored(0, "a"), flip(clienttest.Stored(1, "bad", "bad")), clienttest.Stored(3, "d"), clienttest.Stored(9, "e"))
		require.Equal(t, "a", string(r.delivery(t).Value))
		require.Equal(t, "d", string(r.delivery(t).Value))
		require.Equal(t, "e", string(r.delivery(t).Value))
		err := r.fails(t)
		var damage *client.CorruptError
		require.ErrorAs(t, err, &damage)
		require.Equal(t, "t/0 [1, 3)", fmt.Sprintf("%s/%d [%d, %d)", damage.Topic, damage.Partition, damage.From, damage.To))
		require.ErrorIs(t, err, protocol.BadChecksum)
		said := conn.Settle()
		require.Len(t, said.Items, 1)
		require.Contains(t, said.Items[0].Reason, "BAD_CHECKSUM")
		said.Items[0].Reason = ""
		require.Equal(t, protocol.SettleItem{Verb: protocol.SettleNack, Lease: 7, Base: 1, Records: 2, Millis: protocol.BackoffMillis}, said.Items[0])
	})
}

func TestQueueOpaqueFrameIsOneDeliveryOfItsWholeGrant(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, m, r := consume(t, s)
		opaque, err := protocol.AppendOpaque(nil, []byte("key"), []byte("opaque body"), 4)
		require.NoError(t, err)
		stamp := protocol.Stamp{Timestamp: 1, Offset: 10, Index: 1, Term: 1}
		stamp.Apply(opaque)
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 11, 3, 1)}, opaque)
		d := r.delivery(t)
		require.Equal(t, "t/0@10 opaque body", fmt.Sprintf("%v %s", d, d.Value))
		wait := during(t, func() error { return d.Ack(context.Background()) })
		require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleAck, Lease: 7, Base: 11, Records: 3}}, conn.Settle().Items)
		require.NoError(t, wait())
	})
}

func TestSettleMergesAdjacentMessagesOfALease(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, m, r := consume(t, s)
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 0, 10, 1)}, clienttest.Stored(0, "0", "1", "2", "3", "4", "5", "6", "7", "8", "9"))
		var ds []*client.Delivery
		for range 10 {
			ds = append(ds, r.delivery(t))
		}
		results := make(chan string, 10)
		ack := func(i int) {
			require.NoError(t, ds[i].AckAsync(func(err error) { results <- fmt.Sprint(i, " ", errors.Is(err, protocol.LeaseLost)) }))
		}
		var first []clienttest.Request
		for i := range 2 { // they leave at once
			ack(2 * i)
			said, request := conn.AwaitSettle()
			require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleAck, Lease: 7, Base: uint64(2 * i), Records: 1}}, said.Items)
			first = append(first, request)
		}
		for _, i := range []int{9, 8, 7, 1} { // they gather
			ack(i)
		}
		for _, request := range first {
			conn.Reply(request, &protocol.SettleReply{})
		}
		said, request := conn.AwaitSettle()
		require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleAck, Lease: 7, Base: 1, Records: 1}, {Verb: protocol.SettleAck, Lease: 7, Base: 7, Records: 3}}, said.Items)
		for range 2 {
			<-results
		}
		conn.Reply(request, &protocol.SettleReply{Refused: []protocol.SettleRefusal{{Item: 1, Status: protocol.LeaseLost}}})
		require.Equal(t, "1 false", <-results)
		said, request = conn.AwaitSettle() // which of the three was it?
		require.Len(t, said.Items, 3)
		conn.Reply(request, &protocol.SettleReply{Refused: []protocol.SettleRefusal{{Item: 1, Status: protocol.LeaseLost}}})
		require.ElementsMatch(t, []string{"7 false", "8 true", "9 false"}, []string{<-results, <-results, <-results})
	})
}

func TestSettleIsSentSinglyWithNoSettleBatching(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, m, r := consume(t, s, raw.NoSettleBatching())
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 0, 10, 1)}, clienttest.Stored(0, "0", "1", "2", "3", "4", "5", "6", "7", "8", "9"))
		for range 10 {
			require.NoError(t, r.delivery(t).AckAsync(nil))
		}
		for i := range 10 {
			said, _ := conn.AwaitSettle()
			require.Equal(t, []protocol.SettleItem{{Verb: protocol.SettleAck, Lease: 7, Base: uint64(i), Records: 1}}, said.Items)
		}
	})
}

func TestQueueDeliveriesKeepTheirBytes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, m, r := consume(t, s, client.Prefetch(1000))
		var kept []*client.Delivery
		for i := range 300 {
			v := strings.Repeat(string(rune('a'+i%26)), 3000)
			conn.Lease(m.Subscription, []protocol.Grant{grant(uint64(i+1), uint64(i), 1, 1)}, clienttest.Stored(uint64(i), v))
			kept = append(kept, r.delivery(t))
		}
		for i, d := range kept {
			require.Equal(t, strings.Repeat(string(rune('a'+i%26)), 3000), string(d.Value))
			require.Nil(t, d.Key)
			require.Nil(t, []byte(d.Headers))
		}
	})
}

func TestCloseOfTheClientEndsConsumers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		_, c := dial(t, s)
		r := startConsuming(t, s, queue(t, c, client.QueuePartition(0)))
		conn, m := lend(s, 0)
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 0, 2, 1)}, clienttest.Stored(0, "a", "b"))
		d := r.delivery(t)
		require.Equal(t, "b", string(r.delivery(t).Value))
		wait := during(t, func() error { return d.Ack(context.Background()) })
		conn.AwaitSettle()
		require.NoError(t, c.Close())
		err := wait()
		require.ErrorIs(t, err, client.ErrClosed)
		require.ErrorIs(t, err, protocol.UnknownOutcome)
		require.ErrorIs(t, r.fails(t), client.ErrClosed)
		r.ends(t)
		for _, err := range queue(t, c).Deliveries(context.Background()) {
			require.ErrorIs(t, err, client.ErrClosed)
		}
		require.ErrorIs(t, queue(t, c).Work(context.Background(), 1, func(context.Context, *client.Delivery) error { return nil }), client.ErrClosed)
	})
}
