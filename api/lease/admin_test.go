package lease_test

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
)

var jobs = lease.Queue{Topic: "t", Name: "q"}

// receipts is a response whose receipts have been through their text form.
type receipts struct{}

func (receipts) Full() bool   { return false }
func (receipts) Check() error { return nil }

func (receipts) Encode(m lease.Message) lease.Receipt {
	r, _ := lease.DecodeReceipt(jobs, m.Receipt.Encode(jobs))
	return r
}

func withSession(t *testing.T, b *brokertest.Broker, use func(*native.Session)) {
	l, served := inproc.Listen(), make(chan error)
	go func() { served <- b.Server.Serve(l) }()
	defer func() { require.NoError(t, l.Close()); <-served }()
	sessions := native.NewSessions[int](native.Options{Handles: 10, Subscriptions: 10, Host: l.Host})
	defer sessions.Close()
	s := sessions.Enter(0, func() native.Dial {
		return func(ctx context.Context) (net.Conn, error) { return b.Dial(ctx, "", "") }
	})
	defer s.Leave()
	use(s)
}

func publish(t *testing.T, b *brokertest.Broker, m client.Message) {
	producer, err := b.Client().NewProducer()
	require.NoError(t, err)
	m.Topic = jobs.Topic
	_, err = producer.Send(t.Context(), m)
	require.NoError(t, err)
	require.NoError(t, producer.Close(t.Context()))
}

// receive leases for a second.
func receive(t *testing.T, s *native.Session, wait time.Duration) []lease.Receipt {
	in := lease.Request{Queue: jobs, Max: 10, Wait: wait, Visibility: time.Second, Create: true, LateAcks: true}
	list, _, err := lease.Receive(t.Context(), &lease.Receiver{Log: slog.New(slog.DiscardHandler)}, s, &in, receipts{})
	require.NoError(t, err)
	return list
}

func TestLateAckFinishesOnlyAMessageOfTheSameTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, ctx := testenv.Start(t), t.Context()
		ack := protocol.SettleItem{Verb: protocol.SettleAck}
		var first []lease.Receipt
		withSession(t, b, func(s *native.Session) {
			publish(t, b, client.Message{})
			first = receive(t, s, 0)
			second := receive(t, s, 5*time.Second)
			require.Len(t, second, 1, "the lease has the receive's visibility")
			require.ErrorIs(t, lease.Settle(ctx, s, jobs, first, ack)[0], protocol.LeaseLost)
			require.NoError(t, lease.SettleLate(ctx, s, jobs, first, ack, "")[0])
			require.ErrorIs(t, lease.SettleLate(ctx, s, jobs, second, ack, "")[0], protocol.LeaseLost)
		})
		b.Restart(false)
		withSession(t, b, func(s *native.Session) {
			require.Empty(t, receive(t, s, 10*time.Second))
			_, err := s.Ask(ctx, protocol.OpTopicDelete, 0, jobs.Topic, nil)
			require.NoError(t, err)
			require.Empty(t, receive(t, s, 0))
			publish(t, b, client.Message{})
			require.ErrorIs(t, lease.SettleLate(ctx, s, jobs, first, ack, "")[0], lease.ErrOtherLog)
			require.Len(t, receive(t, s, 0), 1)
		})
	})
}

func TestPurgeCancelsDelayedMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		withSession(t, b, func(s *native.Session) {
			require.Empty(t, receive(t, s, 0))
			publish(t, b, client.Message{})
			publish(t, b, client.Message{DeliverAt: time.Now().Add(5 * time.Second)})
			require.NoError(t, lease.Purge(t.Context(), s, jobs, protocol.PurgeDelayed))
			require.Empty(t, receive(t, s, 10*time.Second))
		})
	})
}

func TestLabelsSurviveARestartAndEndWithTheirQueue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, ctx := testenv.Start(t), t.Context()
		withSession(t, b, func(s *native.Session) {
			receive(t, s, 0)
			require.NoError(t, lease.Label(ctx, s, jobs, nil, settingrules.Labels{"a": "1", "b": "2"}))
			require.NoError(t, lease.Label(ctx, s, jobs, []string{"a"}, settingrules.Labels{"c": "3"}))
			require.ErrorIs(t, lease.Label(ctx, s, jobs, nil, settingrules.Labels{"d": strings.Repeat("x", settingrules.MaxLabelBytes-1)}), protocol.TooLarge)
		})
		b.Restart(false)
		withSession(t, b, func(s *native.Session) {
			reply, err := lease.Labels(ctx, s, jobs)
			require.NoError(t, err)
			require.Equal(t, settingrules.Labels{"b": "2", "c": "3"}, reply.Labels)
			_, err = s.Ask(ctx, protocol.OpSubscriptionDelete, 0, jobs.Topic, &protocol.SubscriptionName{Name: jobs.Name})
			require.NoError(t, err)
			receive(t, s, 0)
			reply, err = lease.Labels(ctx, s, jobs)
			require.NoError(t, err)
			require.Empty(t, reply.Labels)
		})
	})
}
