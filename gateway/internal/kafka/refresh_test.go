package kafka

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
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
		require.EqualValues(t, 1, cur.end)

		cur.end = 0
		b.offsetsRefused.Store(true)
		b.refreshTopic(t.Context(), []*cursor{cur})
		require.True(t, cur.current)
		require.EqualValues(t, 1, cur.end)

		cur.topicID++ // the end of a deleted topic's subscription has not arrived yet
		b.refreshTopic(t.Context(), []*cursor{cur})
		require.False(t, cur.current)
	})
}
