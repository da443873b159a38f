package kafka

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// behind returns a consumer at offset 1 of 5, for which the gateway has read ahead until its credit ran out.
func (e *env) behind() *socket {
	e.createTopic("orders", 1)
	for range 5 {
		e.publish(client.Message{Value: make([]byte, maxShare/3+1)})
	}
	s := e.socket()
	require.Len(e.t, s.fetch(fetchFrom(0)).Records, 1)
	testenv.Sleep(time.Second)
	return s
}

func TestFetchServesNothingOfADeletedTopic(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			s := e.behind()
			require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
			e.createTopic("orders", 1)
			e.publish(client.Message{}, client.Message{Key: []byte("new")})
			got := s.fetch(fetchFrom(1))
			require.NoError(t, got.Err)
			require.Equal(t, "new", string(got.Records[0].Key))
			require.EqualValues(t, 2, got.HighWatermark)
		})
	}
}

func TestFetchSeesChangesWhileItsCursorHasNoCredit(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			s := e.behind()
			e.publish(client.Message{})
			require.EqualValues(t, 6, s.fetch(fetchFrom(1)).HighWatermark)
			_, err := e.connect().Ask(t.Context(), protocol.OpTopicTrim, protocol.CleanupExact, "orders", &protocol.TopicTrim{To: protocol.At(3)})
			require.NoError(t, err)
			require.Equal(t, kerr.OffsetOutOfRange, s.fetch(fetchFrom(2)).Err)
		})
	}
}

func TestFetchWithoutAWaitReturnsWhatWasJustAcknowledged(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			writer, reader := e.socket(), e.socket()
			for offset := range int64(50) {
				requireStoredAt(t, offset, writer.produce(batchWith("a")))
				q := fetchFrom(offset)
				q.MaxWaitMillis = 0
				require.Len(t, reader.fetch(q).Records, 1)
			}
		})
	}
}

func TestProduceObeysAChangedConfigAtOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		require.NoError(t, e.define("orders", map[string]string{maxMessageBytes: "100"}))
		s, large := e.socket(), batchWith(strings.Repeat("x", 100))
		requireStoredAt(t, 0, s.produce(batchWith("a")))
		require.Equal(t, kerr.MessageTooLarge.Code, s.produce(large).ErrorCode)
		require.NoError(t, e.alterOrders(kadm.AlterConfig{Name: maxMessageBytes, Value: new("1000")}))
		requireStoredAt(t, 1, s.produce(large))
		e.createTopic("orders", 1, client.TopicMaxMessageBytes(4000))
		requireStoredAt(t, 2, e.socket().produce(batchWith(strings.Repeat("x", 2000))))
	})
}

func TestOffsetsAreRefreshedInBothWaysWithoutAQuorum(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 1)
		e.createTopic("orders", 1)
		e.cluster.Transfer("orders", 0, e.cluster.Nodes[0])
		e.cluster.Settle()
		b, cur := e.connect(), &cursor{name: partitionName{"orders", 0}}
		require.NoError(t, cur.subscribe(t.Context(), b, native.NewInbox()))
		defer cur.stop()
		cur.topicID = b.localTopicID(t.Context(), "orders")
		e.publish(client.Message{})
		e.cluster.Nodes[0].Isolate()
		defer e.cluster.Heal()
		require.True(t, b.refreshTogether(t.Context(), []*cursor{cur}))
		require.EqualValues(t, 1, cur.ends.Visible)

		cur.ends = txn.Ends{}
		b.offsetsDenied.Store(true)
		b.refreshTopic(t.Context(), []*cursor{cur})
		require.True(t, cur.current)
		require.EqualValues(t, 1, cur.ends.Visible)

		cur.topicID++ // the end of a deleted topic's subscription has not arrived yet
		b.refreshTopic(t.Context(), []*cursor{cur})
		require.False(t, cur.current)
	})
}

func TestFetchServesTheOtherPartitionsWhileOneHasNoLeader(t *testing.T) {
	for _, fail := range []func(*clustertest.Node){(*clustertest.Node).Kill, (*clustertest.Node).Freeze} {
		testenv.Run(t, func(t *testing.T) {
			e := startCluster(t, 1)
			e.createTopic("orders", 3, client.TopicReplicas(1))
			e.cluster.Settle()
			led := map[*clustertest.Node]uint32{}
			for p := range uint32(3) {
				led[e.cluster.Leader("orders", p)] = p
			}
			require.Len(t, led, 3)
			node := e.cluster.Nodes[2]
			healthy, lost := led[e.cluster.Nodes[0]], led[node]
			const messages = 30
			for range messages {
				e.publish(client.Message{Partition: client.Partition(healthy)})
			}
			s, offsets := e.socket(), make([]int64, 3)
			next := func(within time.Duration) error {
				q := fetchFrom(offsets...)
				q.MaxBytes = 1
				s.send(q)
				testenv.Sleep(within)
				require.NotZero(t, s.Conn.(*memnet.Conn).Unread(), "at %v", offsets)
				got := s.fetched(q)
				require.Len(t, got[healthy].Records, 1)
				offsets[healthy]++
				return got[lost].Err
			}
			require.NoError(t, next(leaderWait))
			fail(node)
			require.Equal(t, kerr.NotLeaderForPartition, next(5*leaderWait))
			require.Equal(t, kerr.NotLeaderForPartition, next(leaderWait/10))
			for offsets[healthy] < messages {
				require.Equal(t, kerr.NotLeaderForPartition, next(2*leaderWait))
			}

			e.cluster.Heal()
			if !node.Running() {
				node.Start()
			}
			e.publish(client.Message{Partition: client.Partition(lost)})
			q := fetchFrom(offsets...)
			s.send(q)
			require.Len(t, s.fetched(q)[lost].Records, 1)
		})
	}
}

// waiting returns a consumer that has read orders to its end, at offset 1.
func (e *env) waiting() *socket {
	e.createTopic("orders", 1)
	e.publish(client.Message{})
	s := e.socket()
	require.Len(e.t, s.fetch(fetchFrom(0)).Records, 1)
	require.Empty(e.t, s.fetch(fetchFrom(1)).Records)
	return s
}

func TestAWaitingFetchReportsAnEndWhoseDeliveryHasNotArrived(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 2)
		c := &conn{server: e.gateways[0].Server, broker: e.connect(), ctx: t.Context(), closing: t.Context(), waits: t.Context()}
		c.consumer = c.newConsumer()
		defer c.consumer.close()
		cursors, err := c.consumer.cursorsFor(fetchFrom(0, 0), codecGzip)
		require.NoError(t, err)
		c.refreshCursors(t.Context(), cursors)
		require.NoError(t, c.subscribe(t.Context(), cursors))
		c.refreshCursors(t.Context(), cursors)
		require.True(t, c.onlyWaits(cursors))

		cursors[1].credit = minWindow // the broker has got none, so it sends nothing
		e.publish(client.Message{Partition: client.Partition(0)}, client.Message{Partition: client.Partition(1)})
		c.refreshWhileWaiting(cursors, time.Minute)
		require.NotZero(t, cursors[0].queued)
		require.Zero(t, cursors[1].queued)
		require.EqualValues(t, 1, cursors[1].end())

		cursors[0].topicID++ // the end of a deleted topic's subscription has not arrived yet
		c.refreshWhileWaiting(cursors, 0)
		require.Nil(t, cursors[0].sub)
	})
}

func TestAWaitingFetchEndsWithItsTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		s, q := e.waiting(), fetchFrom(1)
		s.send(q)
		testenv.Sleep(time.Millisecond)
		require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
		require.Equal(t, kerr.UnknownTopicOrPartition, s.fetched(q)[0].Err)
	})
}
