package client_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

// stallingConn holds its writes back from when stalled is set until resume is closed.
type stallingConn struct {
	net.Conn
	stalled *atomic.Bool
	resume  <-chan struct{}
}

func (c stallingConn) Write(b []byte) (int, error) {
	if c.stalled.Load() {
		<-c.resume
	}
	return c.Conn.Write(b)
}

// A release can be lost, and the coordinator then assigns the partition again under the same epoch. A transaction that
// is still on its way would not be fenced, and the member would process its input a second time.
func TestPartitionIsReleasedOnlyAfterItsTransactionIsAnswered(t *testing.T) {
	output := client.Message{Topic: "out", Value: []byte("result")}
	// Each function commits a batch with c, and calls stall just before it does.
	for name, commit := range map[string]func(t *testing.T, c *client.Client, b *client.GroupBatch, stall func()) error{
		"CommitAndSend": func(t *testing.T, c *client.Client, b *client.GroupBatch, stall func()) error {
			p, err := c.NewProducer()
			require.NoError(t, err)
			stall()
			return b.CommitAndSend(t.Context(), p, output)
		},
		"transactional producer": func(t *testing.T, c *client.Client, b *client.GroupBatch, stall func()) error {
			p, err := c.NewTransactionalProducer(t.Context(), "copier")
			require.NoError(t, err)
			txn, err := p.Begin(t.Context())
			require.NoError(t, err)
			for range txn.Consume(b) {
			}
			stall()
			return txn.Commit(t.Context())
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				broker := testenv.Start(t)
				var stalled atomic.Bool
				resume := make(chan struct{})
				producer := broker.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
					conn, err := broker.Dial(ctx, network, addr)
					return stallingConn{conn, &stalled, resume}, err
				}))
				topic := pressedTopic(t, broker.Client(), client.TopicPartitions(2))
				topic.mustSend(1, "a")
				_, err := topic.c.EnsureTopic(t.Context(), "out")
				require.NoError(t, err)

				first, err := topic.c.JoinGroup("g", []string{"t"})
				require.NoError(t, err)
				var handedOver atomic.Bool
				assigned := func(string, []uint32) { handedOver.Store(true) }
				second, err := topic.c.JoinGroup("g", []string{"t"}, client.WithGroupHooks(client.GroupHooks{Assigned: assigned}))
				require.NoError(t, err)

				for batch, err := range first.Batches(t.Context()) {
					require.NoError(t, err)
					err = commit(t, producer, batch, func() {
						stalled.Store(true)
						time.AfterFunc(3*time.Second, func() { close(resume) })
						go func() {
							for range second.Batches(t.Context()) {
							}
						}()
					})
					require.NoError(t, err, "a release would have fenced it")
					require.False(t, handedOver.Load())
					break
				}
				testenv.Sleep(time.Second)
				require.True(t, handedOver.Load())
			})
		})
	}
}

// A coordinator takes a partition, and fails before it records that. Its successor assigns the partition under the same
// epoch, at a position that does not include the pending offset of the member's transaction.
func TestMemberRefusesALostEpochInWhichItsTransactionSentAnOffset(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		conn.tell(assigned(start(0, 5, 0), start(1, 5, 0)))
		m.told("assigned t[0 1]")
		conn.until("subscribe t/0:5 0")
		conn.Deliver(conn.subs["t/0"], 0, 1, clienttest.Stored(0, "a"))
		b, _ := m.next()
		consumed, err := raw.SkipAsCommitted(t.Context(), b)
		require.NoError(t, err)
		require.True(t, consumed)
		m.done()

		conn.tell(&protocol.GroupPush{Lost: append(heldAt(0, 5), heldAt(1, 5)...)})
		m.told("lost t[0 1]")
		conn.tell(assigned(start(0, 5, 0), start(1, 5, 0)))
		m.told("assigned t[1]") // it had no transaction
		conn.until("released t/0:5")

		conn.tell(assigned(start(0, 5, 0))) // the release was lost
		conn.until("released t/0:5")

		conn.tell(assigned(start(0, 6, 1)))
		m.told("assigned t[0]")
		conn.until("subscribe t/0:6 1")
	})
}

func TestMemberLeavesAfterATransactionWithAnUnknownOutcome(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		broker := testenv.Start(t)
		topic := pressedTopic(t, broker.Client())
		topic.mustSend(0, "a")
		var lossy atomic.Bool
		producer := broker.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := broker.Dial(ctx, network, addr)
			return endLosingConn{answerLosingConn{conn, &lossy}}, err
		}))
		p, err := producer.NewTransactionalProducer(t.Context(), "copier")
		require.NoError(t, err)
		g, err := topic.c.JoinGroup("g", []string{"t"})
		require.NoError(t, err)
		for batch, err := range g.Batches(t.Context()) {
			require.NoError(t, err)
			txn, err := p.Begin(t.Context())
			require.NoError(t, err)
			for range txn.Consume(batch) {
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			err = txn.Commit(ctx)
			cancel()
			require.ErrorIs(t, err, protocol.UnknownOutcome)
			break
		}
		info, err := topic.c.DescribeGroup(t.Context(), "g")
		require.NoError(t, err)
		require.Empty(t, info.Members)
	})
}

// endLosingConn begins to lose answers when it sends the end of a transaction.
type endLosingConn struct{ answerLosingConn }

func (c endLosingConn) Write(b []byte) (int, error) {
	if h := protocol.HeaderOf(b); h.Magic() == protocol.MagicRequest && h.Opcode() == protocol.OpTxnEnd {
		c.lossy.Store(true)
	}
	return c.Conn.Write(b)
}
