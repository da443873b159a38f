package integration

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// withInputs runs a test on a broker with n inputs.
func withInputs(t *testing.T, n int, test func(*testing.T, *brokertest.Broker, *client.Client, *client.Producer)) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		prepare(t, c, n)
		test(t, b, c, producer(t, c))
	})
}

// puller returns the items of a loop one by one.
func puller[T any](t *testing.T, loop iter.Seq2[T, error]) func() T {
	next, stop := iter.Pull2(loop)
	t.Cleanup(stop)
	return func() T {
		t.Helper()
		item, err, _ := next()
		require.NoError(t, err)
		return item
	}
}

func to(topic, value string) client.Message {
	return client.Message{Topic: topic, Value: []byte(value)}
}

func TestTransactionBeyondItsLimitsCreatesNoTopic(t *testing.T) {
	withInputs(t, 0, func(t *testing.T, b *brokertest.Broker, c *client.Client, p *client.Producer) {
		var topics, partitions, same []client.Message
		for i := range 1025 {
			topics = append(topics, to(fmt.Sprint("new", i), ""))
			partitions = append(partitions, client.Message{Topic: fmt.Sprint("new", i%2), Partition: client.Partition(uint32(i / 2))})
			same = append(same, client.Message{Topic: "one", Key: fmt.Append(nil, i)})
		}
		require.ErrorIs(t, p.SendAtomic(t.Context(), topics...), protocol.TooLarge)
		require.ErrorIs(t, p.SendAtomic(t.Context(), partitions...), protocol.TooLarge)
		require.ErrorIs(t, p.SendAtomic(t.Context(), to("new0", ""), to("bad name", "")), protocol.BadName)
		for _, topic := range []string{"new0", "new1"} {
			require.ErrorIs(t, c.DeleteTopic(t.Context(), topic), protocol.UnknownTopic)
		}
		require.NoError(t, p.SendAtomic(t.Context(), same...))
	})
}

func TestRefusedTransactionStoresNothing(t *testing.T) {
	withInputs(t, 0, func(t *testing.T, b *brokertest.Broker, c *client.Client, p *client.Producer) {
		big := client.Message{Topic: "b", Value: make([]byte, 1<<20)}
		for _, bad := range []struct {
			code     protocol.Code
			messages []client.Message
		}{
			{protocol.TooLarge, []client.Message{{Topic: "b", Key: []byte("k"), Value: big.Value}}},
			{protocol.TooLarge, []client.Message{big, big, big, big}},
			{protocol.UnknownPartition, []client.Message{{Topic: "b", Partition: client.Partition(1)}}},
			{protocol.BadRequest, []client.Message{{Topic: "b", ID: "x"}}},
			{protocol.BadName, []client.Message{{Topic: "no good"}}},
			{protocol.BadRequest, []client.Message{{Topic: "b", Delay: -1}}},
		} {
			err := p.SendAtomic(t.Context(), append([]client.Message{to("a", "x")}, bad.messages...)...)
			require.ErrorIs(t, err, bad.code)
			require.NotErrorIs(t, err, protocol.UnknownOutcome)
		}
		b.DiskFull(true)
		err := p.SendAtomic(t.Context(), to("a", "x"))
		require.ErrorIs(t, err, protocol.NoSpace)
		require.NotErrorIs(t, err, protocol.UnknownOutcome)
		b.DiskFull(false)
		require.Empty(t, read(t, c, "a", "b"))

		require.NoError(t, p.SendAtomic(t.Context(), to("a", "x"), big, big, big))
		require.Len(t, read(t, c, "a", "b"), 4)
	})
}

// Guarantee: a repeated or fenced transaction has no effect.
func TestLostResponseIsRecognizedAlsoAfterARestart(t *testing.T) {
	withInputs(t, 1, func(t *testing.T, b *brokertest.Broker, c *client.Client, p *client.Producer) {
		require.NoError(t, p.SendAtomic(t.Context(), to("b", "0")))
		b.DropAnswersAfter(1)
		require.NoError(t, p.SendAtomic(t.Context(), to("b", "1")))
		require.EqualValues(t, 1, statOf(t, b.Broker, "transaction_repeats"))

		for i, clean := range []bool{false, true} {
			require.NoError(t, p.SendAtomic(t.Context(), to("b", "warm")))
			b.DropAnswersAfter(1)
			done := make(chan error, 1)
			go func() { done <- p.SendAtomic(t.Context(), to("b", fmt.Sprint(2+i))) }()
			testenv.Sleep(0)
			b.Restart(clean)
			require.NoError(t, <-done)
			require.EqualValues(t, 1, statOf(t, b.Broker, "transaction_repeats"))
		}
		require.Equal(t, []string{"0", "1", "warm", "2", "warm", "3"}, read(t, c, "b"))
	})
}

func TestRepeatIsRefusedByARecreatedSource(t *testing.T) {
	withInputs(t, 0, func(t *testing.T, b *brokertest.Broker, c *client.Client, p *client.Producer) {
		require.NoError(t, p.SendAtomic(t.Context(), to("a", "0"), to("b", "0")))
		b.DropAnswersAfter(1)
		done := make(chan error, 1)
		go func() { done <- p.SendAtomic(t.Context(), to("a", "1"), to("b", "1")) }()
		testenv.Sleep(0)
		require.NoError(t, b.Broker.Delete("a"))
		_, err := b.Broker.Create("a", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
		require.NoError(t, err)
		require.ErrorIs(t, <-done, protocol.UnknownOutcome)
		require.Equal(t, []string{"0", "1"}, read(t, c, "b"))
	})
}

// tapped is a connection that reports whether it has received the word "secret".
type tapped struct {
	net.Conn
	seen   []byte
	leaked *atomic.Bool
}

func (c *tapped) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.seen = append(c.seen, b[:n]...); bytes.Contains(c.seen, []byte("secret")) {
		c.leaked.Store(true)
	}
	return n, err
}

// Guarantee: every request needs its rights.
func TestReadersOfTheSourceDoNotGetItsRecord(t *testing.T) {
	withInputs(t, 1, func(t *testing.T, b *brokertest.Broker, _ *client.Client, p *client.Producer) {
		require.NoError(t, p.SendAtomic(t.Context(), to("in", "public"), to("b", "secret")))
		var leaked atomic.Bool
		c := b.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := b.Dial(ctx, network, addr)
			return &tapped{Conn: nc, leaked: &leaked}, err
		}))
		require.Equal(t, []string{"0", "public"}, read(t, c, "in"))
		require.False(t, leaked.Load())
		read(t, c, "b")
		require.True(t, leaked.Load(), "the tap works")
	})
}

func TestAcksOfATransactionTakeEffectTogether(t *testing.T) {
	withInputs(t, 3, func(t *testing.T, _ *brokertest.Broker, c *client.Client, p *client.Producer) {
		next := puller(t, inputQueue(t, c, client.Prefetch(10)).Deliveries(t.Context()))
		list := []*client.Delivery{next(), next(), next()}
		require.ErrorIs(t, client.AckAllAndSendAtomic(t.Context(), p, list, to("no good", "")), protocol.BadName)
		require.ErrorIs(t, client.AckAllAndSendAtomic(t.Context(), p, append(list, list[0]), to("b", "twice")), client.ErrSettled)
		require.NoError(t, client.AckAllAndSendAtomic(t.Context(), p, []*client.Delivery{list[2], list[0]}, to("b", "0+2")))
		require.ErrorIs(t, list[0].AckAndSendAtomic(t.Context(), p, to("b", "again")), client.ErrSettled)
		require.Equal(t, map[string]bool{"q0": true, "q2": true}, settled(t, c, 3))

		var kinds []protocol.TraceKind
		for e, err := range c.Trace(t.Context(), "in", protocol.Trace{Kind: protocol.TraceOffset, Offset: 2}) {
			require.NoError(t, err)
			kinds = append(kinds, protocol.TraceKind(e.Kind))
		}
		require.True(t, slices.Contains(kinds, protocol.TraceKind(protocol.TraceAcked)), "%v", kinds)
		require.Equal(t, []string{"0+2"}, read(t, c, "b"))
	})
}

// Guarantee: a repeated or fenced transaction has no effect.
func TestOneLostLeaseRefusesTheTransaction(t *testing.T) {
	withInputs(t, 1, func(t *testing.T, _ *brokertest.Broker, c *client.Client, p *client.Producer) {
		next := puller(t, inputQueue(t, c, client.Prefetch(10), client.AutoExtend(0)).Deliveries(t.Context()))
		held := next()
		require.NoError(t, held.Extend(t.Context(), time.Hour))
		require.NoError(t, p.SendAtomic(t.Context(), to("in", "1")))
		lost := next()
		testenv.Sleep(6 * time.Second)
		err := client.AckAllAndSendAtomic(t.Context(), p, []*client.Delivery{held, lost}, to("b", "both"))
		require.ErrorIs(t, err, protocol.LeaseLost)
		require.NotErrorIs(t, err, protocol.UnknownOutcome)
		require.Empty(t, settled(t, c, 2))
		require.NoError(t, held.AckAndSendAtomic(t.Context(), p, to("b", "0")))
		require.NoError(t, next().AckAndSendAtomic(t.Context(), p, to("b", "1")))
		require.Equal(t, []string{"0", "1"}, read(t, c, "b"))
	})
}

func TestFailedCommitAndSendReturnsItsRecords(t *testing.T) {
	withInputs(t, 3, func(t *testing.T, _ *brokertest.Broker, c *client.Client, p *client.Producer) {
		next := puller(t, group(t, c).Batches(t.Context()))
		first := next()
		require.Len(t, slices.Collect(first.Records()), 3)
		require.NoError(t, first.CommitAtAndSend(t.Context(), p, 1, to("b", "0")))
		require.ErrorIs(t, first.CommitAtAndSend(t.Context(), p, 1, to("b", "again")), protocol.BadRequest)
		require.ErrorIs(t, first.CommitAndSend(t.Context(), p, to("no good", "")), protocol.BadName)
		require.ErrorIs(t, first.CommitAt(t.Context(), 0), protocol.OutOfSequence, "it would undo the transaction")

		rest := next()
		require.EqualValues(t, 1, rest.First())
		require.ErrorIs(t, first.CommitAndSend(t.Context(), p, to("b", "late")), protocol.BadRequest)
		require.NoError(t, rest.CommitAndSend(t.Context(), p, to("b", "1+2")))
		require.Equal(t, []string{"0", "1+2"}, read(t, c, "b"))
	})
}

// Guarantee: a repeated or fenced transaction has no effect.
func TestFormerOwnerCannotCommitAndSend(t *testing.T) {
	withInputs(t, 1, func(t *testing.T, b *brokertest.Broker, c *client.Client, p *client.Producer) {
		batch := puller(t, group(t, c).Batches(t.Context()))()
		other := b.Client(client.InterceptSends(func(ctx context.Context, m client.Message) (client.Message, error) {
			_, err := c.SeekGroup(ctx, "g", "in", []protocol.OffsetsItem{{Position: protocol.Start}}, false) // after the member's own check
			return m, err
		}))
		require.ErrorIs(t, batch.CommitAndSend(t.Context(), producer(t, other), to("b", "stale")), client.ErrFenced)
		require.Empty(t, read(t, c, "b"))
	})
}

func TestUnknownOutcomeEndsTheLoopWithoutARepeat(t *testing.T) {
	withInputs(t, 1, func(t *testing.T, b *brokertest.Broker, c *client.Client, _ *client.Producer) {
		p := producer(t, c, client.NoRetry())
		require.NoError(t, p.SendAtomic(t.Context(), to("b", "warm")))
		batches := 0
		for batch, err := range group(t, c).Batches(t.Context()) {
			if batches++; batches > 1 {
				require.ErrorIs(t, err, protocol.UnknownOutcome)
				continue
			}
			testenv.Sleep(0)
			b.DropAnswersAfter(1)
			require.ErrorIs(t, batch.CommitAndSend(t.Context(), p, to("b", "0")), protocol.UnknownOutcome)
			require.ErrorIs(t, batch.CommitAndSend(t.Context(), producer(t, c), to("b", "again")), protocol.OutOfSequence)
		}
		require.Equal(t, 2, batches)
		require.Equal(t, []string{"warm", "0"}, read(t, c, "b"))
	})
}
