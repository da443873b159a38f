package kafka

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// pooledProducers returns producers of orders that have moved to the connection of a pool.
func (e *env) pooledProducers() (sockets []*socket, p *pool) {
	e.createTopic("orders", 1)
	for range minPooled {
		sockets = append(sockets, e.socket())
	}
	for i := range (poolStreak + 2) * minPooled {
		requireStoredAt(e.t, int64(i), sockets[i%minPooled].produce(batchWith("early")))
	}
	synctest.Wait()
	return sockets, e.gateways[0].pools.newest[upstream.Credentials{}]
}

func TestAPoolCarriesBatchesAndOutlivesAllButItsLastMember(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		sockets, p := e.pooledProducers()
		for _, s := range sockets {
			require.Zero(t, s.produce(batchWith("a")).ErrorCode)
			require.False(t, p.retired())
			s.send(batchWith("unanswered").request())
			s.Close()
			synctest.Wait()
		}
		require.True(t, p.retired())
		require.Empty(t, e.gateways[0].pools.newest)
		e.requireNoMemoryInUse()
	})
}

func TestAProducerKeepsItsOrderWhileItJoinsAndLeavesPools(t *testing.T) {
	for _, idempotent := range []bool{false, true} {
		testenv.Run(t, func(t *testing.T) {
			e := start(t)
			sockets, p := e.pooledProducers()
			s, want := sockets[0], e.stored()
			sequence := int32(0)
			pipeline := func(n, largeAt int) {
				first := len(want)
				for i := range n {
					value := fmt.Sprint(sequence)
					if i == largeAt {
						value += strings.Repeat(" ", maxPooledRequest)
					}
					b := batchWith(value)
					if idempotent {
						b.numbered(sequence)
					}
					s.send(b.request())
					want = append(want, value)
					sequence++
				}
				for i := range n {
					requireStoredAt(t, int64(first+i), s.produced())
				}
				synctest.Wait()
			}
			pipeline(2*poolStreak, 5)
			require.Equal(t, minPooled-1, p.members, "it has left, and needs twice the streak")
			pipeline(poolStreak, -1)
			require.Equal(t, minPooled, p.members)
			p.link.Load().Close()
			pipeline(5, -1)
			require.Equal(t, minPooled-1, p.members)
			require.Equal(t, want, e.stored())
		})
	}
}

func TestAPooledProducerRepeatsABatchWhoseAcknowledgementIsLost(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		sockets, p := e.pooledProducers()
		want := e.stored()
		synctest.Wait()
		e.broker.DropAnswersAfter(1)
		requireStoredAt(t, int64(len(want)), sockets[0].produce(batchWith("once").numbered(0)))
		require.True(t, p.retired())
		require.Equal(t, append(want, "once"), e.stored())
	})
}

func TestPoolsAreBoundedAndSeparateCredentials(t *testing.T) {
	var table pools
	ann := upstream.Credentials{User: "ann", Password: "a"}
	first, _ := table.join(ann)
	for _, other := range []upstream.Credentials{{}, {User: "ann", Password: "b"}, {User: "bob", Password: "a"}, {Token: "t"}} {
		p, _ := table.join(other)
		require.NotSame(t, first, p)
	}
	for members := 2; members <= maxPooled+1; members++ {
		p, dial := table.join(ann)
		require.Equal(t, members <= maxPooled, p == first)
		require.Equal(t, members == minPooled, dial)
	}
}

func TestSomeClientsNeverJoinAPool(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		scram := &conn{server: e.gateways[0].Server, broker: e.connect()}
		scram.broker.leaders.as = nil
		require.Nil(t, scram.joinPool(t.Context()))
		proxied := &conn{server: &Server{config: Config{Broker: upstream.New(upstream.Config{Proxy: true})}}, broker: e.connect()}
		require.Nil(t, proxied.joinPool(t.Context()))
	})
	testenv.Run(t, func(t *testing.T) {
		_, p := startCluster(t, 1).pooledProducers()
		require.Nil(t, p)
	})
}

func TestAProducerThatCouldDelayOthersLeavesItsPool(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		sockets, p := e.pooledProducers()
		requireMembersAfter := func(want int, s *socket, b *rawBatch) {
			require.Less(t, len(b.Records), maxPooledRequest/2)
			for range 2 {
				require.Zero(t, s.produce(b).ErrorCode)
			}
			synctest.Wait()
			require.Equal(t, want, p.members)
		}
		requireMembersAfter(minPooled, sockets[0], batchWith(numbers(0, 1, 1000)...).compressed(t, kgo.GzipCompression()))
		requireMembersAfter(minPooled-1, sockets[0], batchWith(numbers(0, 1, maxPooledExpanded)...).compressed(t, kgo.GzipCompression()))

		_, _, err := e.native.SetSchema(t.Context(), "orders", []byte(`{"type":"integer"}`), client.SchemaEnforce)
		require.NoError(t, err)
		testenv.Sleep(2 * settingsAge)
		requireMembersAfter(minPooled-2, sockets[1], batchWith("1"))
	})
}

func TestAPoolOutlivesARefusedBatchAndItsTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		sockets, p := e.pooledProducers()
		require.Zero(t, sockets[0].produce(batchWith("old").numbered(0)).ErrorCode)
		sockets[1].send(batchWith("gap").numbered(5).request())
		require.Zero(t, sockets[2].produce(batchWith("old")).ErrorCode)
		require.Equal(t, kerr.OutOfOrderSequenceNumber.Code, sockets[1].produced().ErrorCode)

		require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
		e.createTopic("orders", 1, client.TopicCompression(protocol.CompressionNone))
		values := numbers(0, 3, 1000)
		for i, value := range values {
			sockets[0].send(batchWith(value).numbered(int32(1+i)).compressed(t, kgo.SnappyCompression()).request())
		}
		for i := range values {
			requireStoredAt(t, int64(i), sockets[0].produced())
		}
		requireStoredAt(t, 3, sockets[2].produce(batchWith("new")))
		require.Equal(t, append(values, "new"), e.stored())
		require.False(t, p.retired())
	})
}
