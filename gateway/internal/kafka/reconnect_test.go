package kafka

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

// topicError returns the error that Metadata has for a topic.
func (s *socket) topicError(name string) error {
	q := &kmsg.MetadataRequest{Version: 12, Topics: []kmsg.MetadataRequestTopic{{Topic: &name}}}
	return kerr.ErrorForCode(s.ask(q).(*kmsg.MetadataResponse).Topics[0].ErrorCode)
}

// topicErrorOnceKnown asks again during an election.
func (s *socket) topicErrorOnceKnown(name string) (err error) {
	for range 100 {
		if err = s.topicError(name); err != kerr.LeaderNotAvailable {
			break
		}
		testenv.Sleep(100 * time.Millisecond)
	}
	return err
}

func TestAClientStaysConnectedThroughARollingRestart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 1)
		e.createTopic("orders", 1)
		producer, consumer := e.socket(), e.socket()
		for i, node := range append(e.cluster.Nodes, e.cluster.Nodes[0]) {
			stored := producer.ask(batchWith("a").request()).(*kmsg.ProduceResponse).Topics[0].Partitions[0]
			require.Zero(t, stored.ErrorCode)
			require.EqualValues(t, i, stored.BaseOffset)
			require.Len(t, consumer.fetch(fetchFrom(int64(i))).Records, 1)

			waiting := fetchFrom(int64(i + 1))
			waiting.MaxWaitMillis = 10_000
			consumer.send(waiting)
			node.Stop()
			require.Empty(t, consumer.fetched(waiting)[0].Records)
			node.Start()
			e.cluster.Settle()
		}
	})
}

func TestTheNextNodeKnowsWhatWasConfirmed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 0)
		first, lagging := e.cluster.Nodes[0], e.cluster.Nodes[1]
		e.addGateways(1, func(_ int, c *Config) { // without the third node, so that the client must move to the lagging one
			c.Broker = upstream.New(upstream.Config{Addr: first.Addr + "," + lagging.Addr, Dial: e.cluster.Dial})
		})
		e.createTopic("old", 1)
		e.cluster.Settle()
		s, admin := e.socket(), kadm.NewClient(e.franz())
		require.NoError(t, s.topicError("old"))

		lagging.Isolate()
		_, err := admin.CreateTopic(t.Context(), 1, 3, nil, "new")
		require.NoError(t, err)
		_, err = admin.DeleteTopic(t.Context(), "old")
		require.NoError(t, err)
		first.Kill() // at once, so that the other node is still behind
		time.AfterFunc(time.Second, e.cluster.Heal)
		synctest.Wait()
		require.ErrorIs(t, s.topicErrorOnceKnown("old"), kerr.UnknownTopicOrPartition)
		require.NoError(t, s.topicErrorOnceKnown("new"))
	})
}

func TestOnlyAValidPasswordMovesToTheNextNode(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.createTopic("secret", 1)
		logIn := func() *socket {
			s := e.socket()
			s.ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: plain})
			_, ok := s.sasl("\x00ann\x00" + annsPassword)
			require.True(t, ok)
			s.received = s.sent
			return s
		}
		active, idle, withProof := logIn(), logIn(), e.socket()
		withProof.beginSCRAM()()
		e.cluster.Nodes[1].Stop()
		e.cluster.Nodes[1].Start()
		e.cluster.Settle()
		require.True(t, withProof.closed())
		require.NoError(t, active.topicError("orders"))
		require.ErrorIs(t, active.topicError("secret"), kerr.TopicAuthorizationFailed)

		_, err := e.native.PutUser(t.Context(), "ann", access.UserChange{Password: new("another password")})
		require.NoError(t, err)
		e.cluster.Settle()
		idle.send(&kmsg.MetadataRequest{})
		testenv.Sleep(5 * time.Second)
		require.True(t, idle.closed())

		require.NoError(t, e.native.DeleteUser(t.Context(), "ann"))
		e.cluster.Settle()
		require.True(t, active.closed())
	})
}

func TestAProduceThatFailsWithItsNodeEndsTheConnection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 1)
		e.createTopic("orders", 1)
		e.cluster.Transfer("orders", 0, e.cluster.Nodes[0])
		e.cluster.Settle()
		s, q := e.socket(), batchWith("b").request()
		requireStoredAt(t, 0, s.produce(batchWith("a")))
		e.cluster.Nodes[0].Isolate()
		defer e.cluster.Heal()
		s.send(q)
		synctest.Wait()
		e.cluster.Nodes[0].Kill()
		require.NotZero(t, s.receive(q).(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode)
		require.True(t, s.closed())
	})
}
