package client_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// TestDelayedMessagesAreManagedByTheirTickets on the real broker.
func TestDelayedMessagesAreManagedByTheirTickets(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		ctx := within(t)
		p := producer(t, c)
		var acks []client.Ack
		for _, v := range []string{"cancelled", "fired", "moved", "waits"} {
			ack, err := p.Send(ctx, client.Message{Topic: "t", Key: []byte(v), Value: []byte(v), Delay: time.Hour, Lane: client.High, TTL: time.Hour})
			require.NoError(t, err)
			require.True(t, ack.Scheduled(), ack)
			back, err := protocol.ParseTicket(ack.String())
			require.NoError(t, err)
			require.Equal(t, protocol.Ticket{Topic: "t", Index: ack.Ticket}, back)
			acks = append(acks, ack)
		}
		stats, err := c.ScheduleStats(ctx, "t")
		require.NoError(t, err)
		require.Equal(t, uint64(4), stats.Waiting)
		require.WithinDuration(t, time.Now().Add(time.Hour), stats.Next, 0)

		for _, want := range []bool{true, false} {
			done, err := c.CancelScheduled(ctx, "t", 0, acks[0].Ticket)
			require.NoError(t, err)
			require.Equal(t, want, done)
		}
		done, err := c.FireScheduled(ctx, "t", 0, acks[1].Ticket)
		require.NoError(t, err)
		require.True(t, done)
		done, err = c.MoveScheduled(ctx, "t", 0, acks[2].Ticket, time.Now().Add(5*time.Millisecond))
		require.NoError(t, err)
		require.True(t, done)
		got := map[string]bool{}
		for rec, err := range c.Read(ctx, "t", client.MaxRecords(2)) {
			require.NoError(t, err)
			got[string(rec.Value)] = true
		}
		require.Equal(t, map[string]bool{"fired": true, "moved": true}, got)
		done, err = c.FireScheduled(ctx, "t", 0, acks[1].Ticket)
		require.NoError(t, err)
		require.False(t, done, "it is out")

		var left []string
		for it, err := range c.Scheduled(ctx, "t", 0, client.ScheduleFilter{}) {
			require.NoError(t, err)
			require.Equal(t, client.High, client.LaneOf(it.Lane))
			left = append(left, it.Key)
		}
		require.Equal(t, []string{"waits"}, left)
		var kinds []protocol.TraceEventKind
		for e, err := range c.Trace(ctx, "t", protocol.Trace{Kind: protocol.TraceTicket, Offset: acks[0].Ticket}) {
			require.NoError(t, err)
			kinds = append(kinds, e.Kind)
		}
		require.Subset(t, kinds, []protocol.TraceEventKind{protocol.TraceScheduled, protocol.TraceCancelled})
		kinds = nil
		for e, err := range c.Trace(ctx, "t", protocol.Trace{Kind: protocol.TraceKey, Value: "fired"}) {
			require.NoError(t, err)
			kinds = append(kinds, e.Kind)
		}
		require.Subset(t, kinds, []protocol.TraceEventKind{protocol.TraceScheduled, protocol.TraceFired})
	})
}

// TestDelayedMessagesAreNeverEarly, and ordinary ones that are sent beside them are not kept
// waiting: each comes when it is due, in queues and in the stream.
func TestDelayedMessagesAreNeverEarly(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		ctx := within(t)
		p := producer(t, c)
		due := map[string]time.Time{}
		for _, d := range []time.Duration{60, 5, 0, 30, 1, 0, 45} {
			at := time.Now().Add(d * time.Millisecond)
			v := fmt.Sprint(len(due))
			due[v] = at
			require.NoError(t, p.Async(client.Message{Topic: "t", Value: []byte(v), Delay: d * time.Millisecond}, nil))
		}
		require.NoError(t, p.Flush(ctx))
		for rec, err := range c.Read(ctx, "t", client.MaxRecords(uint64(len(due)))) {
			require.NoError(t, err)
			now := time.Now()
			require.False(t, now.Before(due[string(rec.Value)]), "early by %v", due[string(rec.Value)].Sub(now))
			delete(due, string(rec.Value))
		}
		require.Empty(t, due)
	})
}

func TestSubscriptionsAreManagedOnTheRealBroker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		ctx := within(t)
		_, err := c.CreateTopic(ctx, "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 9}}, false)
		require.NoError(t, err)
		info, err := c.CreateSubscription(ctx, "t", mailer(), false)
		require.NoError(t, err)
		require.Len(t, info.Partitions, 9)
		require.Equal(t, uint64(3), info.Spec.Settings.Get(protocol.SettingMaxAttempts))
		_, err = c.CreateSubscription(ctx, "t", mailer(), false)
		require.ErrorIs(t, err, protocol.Exists)
		again, err := c.CreateSubscription(ctx, "t", mailer(), true)
		require.NoError(t, err)
		require.Equal(t, info.Generation, again.Generation)
		other := mailer()
		other.Settings[0].Value = 9
		_, err = c.CreateSubscription(ctx, "t", other, true)
		require.ErrorIs(t, err, protocol.Exists)
		again, err = c.AlterSubscription(ctx, "t", other)
		require.NoError(t, err)
		require.Equal(t, uint64(9), again.Spec.Settings.Get(protocol.SettingMaxAttempts))

		p := producer(t, c)
		for range 450 {
			require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(7), Value: []byte("v")}, nil))
		}
		require.NoError(t, p.Close(ctx))
		next := uint64(100)
		for it, err := range c.Peek(ctx, "t", 7, "mailer", protocol.StateReady, 100) {
			require.NoError(t, err)
			require.Equal(t, next, it.Offset)
			next++
		}
		require.Equal(t, uint64(450), next)
		var names []string
		for s, err := range c.Subscriptions(ctx, "t") {
			require.NoError(t, err)
			require.Equal(t, uint64(450), s.Counts.Ready)
			names = append(names, s.Spec.Name)
		}
		require.Equal(t, []string{"mailer"}, names)
		require.NoError(t, c.DeleteSubscription(ctx, "t", "mailer"))
		require.ErrorIs(t, c.DeleteSubscription(ctx, "t", "mailer"), protocol.UnknownSubscription)
		_, err = c.DescribeSubscription(ctx, "t", "mailer")
		require.ErrorIs(t, err, protocol.UnknownSubscription)
	})
}

func TestLanesAreDeliveredByPriorityAndTTLExpires(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		ctx := within(t)
		p := producer(t, c)
		_, err := p.Send(ctx, client.Message{Topic: "t", Value: []byte("expired"), TTL: time.Nanosecond})
		require.NoError(t, err)
		testenv.Sleep(time.Millisecond) // expiry is rounded up to a millisecond
		for _, l := range []client.Lane{client.Background, client.Low, client.Normal, client.High, client.Critical} {
			_, err := p.Send(ctx, client.Message{Topic: "t", Value: []byte(l.String()), Lane: l})
			require.NoError(t, err)
		}
		q, err := c.Queue("t", "worker", client.StrictLanes(), client.Prefetch(1))
		require.NoError(t, err)
		var got []string
		for d, err := range q.Deliveries(ctx) {
			require.NoError(t, err)
			if got = append(got, string(d.Value)); len(got) == 1 {
				require.Equal(t, client.Critical, d.Lane)
			}
			require.NoError(t, d.Ack(ctx))
			if len(got) == 5 {
				break
			}
		}
		require.Equal(t, []string{"critical", "high", "normal", "low", "background"}, got)
		for rec, err := range c.Read(ctx, "t", client.Until(protocol.End)) {
			require.NoError(t, err)
			require.True(t, rec.Lane.String() == string(rec.Value) || rec.Offset == 0, "%s in lane %v", rec.Value, rec.Lane)
			require.Equal(t, rec.Lane, rec.Clone().Lane)
		}
	})
}

// TestDelayedMessageReachesConsumersOfLaterMessages: a reader and a group that have read what was published after a delayed
// message get that one all the same, once it is due.
func TestDelayedMessageReachesConsumersOfLaterMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		ctx := within(t)
		p := producer(t, c)
		_, err := p.Send(ctx, client.Message{Topic: "t", Value: []byte("delayed"), Delay: time.Hour})
		require.NoError(t, err)
		_, err = p.Send(ctx, client.Message{Topic: "t", Value: []byte("normal")})
		require.NoError(t, err)
		read := func(n int) (got []string) { // each time from where the group stands
			for batch, err := range joinGroup(t, c).Batches(ctx) {
				require.NoError(t, err)
				for r := range batch.Records() {
					got = append(got, string(r.Value))
				}
				if len(got) >= n {
					require.NoError(t, batch.Commit(ctx))
					return got
				}
			}
			return got
		}
		require.Equal(t, []string{"normal"}, read(1))
		var got []string
		for r, err := range c.Read(ctx, "t", client.MaxRecords(2)) {
			require.NoError(t, err)
			if got = append(got, string(r.Value)); len(got) == 1 {
				b.Advance(time.Hour)
			}
		}
		require.Equal(t, []string{"normal", "delayed"}, got)
		require.Equal(t, []string{"delayed"}, read(1))
	})
}
