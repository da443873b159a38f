package kafka

import (
	"context"
	"crypto/tls"
	"net"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// embedGateways replaces the gateways by one in each node.
func (e *env) embedGateways() {
	e.gateways = nil
	e.addGateways(len(e.cluster.Nodes), func(i int, c *Config) {
		n := e.cluster.Nodes[i]
		c.Node = n.Broker.NodeID()
		c.Broker = upstream.New(upstream.Config{Local: n.DialInMemory, NoRouting: true})
	})
}

// lastGateways has the addresses at which a client has last written and read a batch.
type lastGateways struct{ written, read atomic.Value }

func addressOf(b kgo.BrokerMetadata) string {
	return net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port)))
}

func (l *lastGateways) OnProduceBatchWritten(b kgo.BrokerMetadata, _ string, _ int32, _ kgo.ProduceBatchMetrics) {
	l.written.Store(addressOf(b))
}

func (l *lastGateways) OnFetchBatchRead(b kgo.BrokerMetadata, _ string, _ int32, _ kgo.FetchBatchMetrics) {
	l.read.Store(addressOf(b))
}

func TestClientsWithTLSAndSCRAMFollowTheLeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.embedGateways()
		serve, trust := e.selfSigned()
		for _, g := range e.gateways {
			g.kill()
			l, err := memnet.Listen(g.addr)
			require.NoError(t, err)
			g.serveOn(NewTLSListener(l, serve, nil))
		}
		encrypted := kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := memnet.Dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return tls.Client(nc, trust), nil
		})
		e.cluster.Transfer("orders", 0, e.cluster.Nodes[0])
		testenv.Sleep(2 * probeInterval)

		var last lastGateways
		login, hooks := withSCRAM("ann", annsPassword), kgo.WithHooks(&last)
		producer := e.franz(encrypted, login, hooks, kgo.RecordPartitioner(kgo.ManualPartitioner()))
		consumer := e.franz(encrypted, login, hooks, kgo.ConsumeTopics("orders"))
		var offset int64
		exchange := func(messages int, want *testGateway) {
			for range messages {
				require.NoError(t, e.produceOne(producer, "orders"))
				records := poll(t, consumer, 1)
				require.Len(t, records, 1)
				require.Equal(t, offset, records[0].Offset)
				offset++
				testenv.Sleep(time.Second)
			}
			require.Equal(t, want.addr, last.written.Load())
			require.Equal(t, want.addr, last.read.Load())
		}
		exchange(1, e.gateways[0])
		for _, i := range []int{1, 0} {
			e.cluster.Transfer("orders", 0, e.cluster.Nodes[i])
			exchange(13, e.gateways[i])
		}
	})
}

// startLedBySecondNode starts a gateway in each node, and creates orders with one partition.
func startLedBySecondNode(t *testing.T) *env {
	e := startCluster(t, 0)
	e.embedGateways()
	e.createTopic("orders", 1)
	e.cluster.Transfer("orders", 0, e.cluster.Nodes[1])
	testenv.Sleep(2 * probeInterval)
	return e
}

func TestBatchThatOvertakesThoseAtAnotherGatewayIsRetried(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startLedBySecondNode(t)
		previous, next := e.socket(), e.socketTo(e.gateways[1])
		for _, sequence := range []int32{0, 2} { // the partition does not know the producer at first
			early := batchWith("b").numbered(sequence + 1)
			require.Equal(t, kerr.NotEnoughReplicas.Code, next.produce(early).ErrorCode)
			requireStoredAt(t, int64(sequence), previous.produce(batchWith("a").numbered(sequence)))
			requireStoredAt(t, int64(sequence+1), next.produce(early))
		}

		afterGap := batchWith("c").numbered(9)
		require.Equal(t, kerr.NotEnoughReplicas.Code, next.produce(afterGap).ErrorCode)
		require.Equal(t, kerr.OutOfOrderSequenceNumber.Code, next.produce(afterGap).ErrorCode)
	})
}

func TestProducerThatGivesUpARedirectedBatchIsServed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		producer := startLedBySecondNode(t).socket()
		requireStoredAt(t, 0, producer.produce(batchWith("a").numbered(0)))
		testenv.Sleep(redirectInterval)
		require.Equal(t, kerr.NotLeaderForPartition.Code, producer.produce(batchWith("b").numbered(1)).ErrorCode)

		inNextEpoch := batchWith("c").numbered(0)
		inNextEpoch.ProducerEpoch++
		requireStoredAt(t, 1, producer.produce(inNextEpoch))
	})
}

func TestClientThatIgnoresARedirectIsServed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startLedBySecondNode(t)
		idempotent, other, consumer := e.socket(), e.socket(), e.socket()
		requireServed := func(sequence int32) {
			offset := 2 * int64(sequence)
			requireStoredAt(t, offset, idempotent.produce(batchWith("a").numbered(sequence)))
			requireStoredAt(t, offset+1, other.produce(batchWith("b")))
			require.NotEmpty(t, consumer.fetch(fetchFrom(offset)).Records)
			require.NoError(t, consumer.fetch(fetchFrom(offset+2)).Err)
			testenv.Sleep(redirectInterval)
		}
		requireServed(0)

		for _, sequence := range []int32{1, 2} {
			require.Equal(t, kerr.NotLeaderForPartition.Code, idempotent.produce(batchWith("a").numbered(sequence)).ErrorCode)
		}
		require.ErrorIs(t, consumer.fetch(fetchFrom(2)).Err, kerr.NotLeaderForPartition)
		requireServed(1)
		requireServed(2)

		inLeader := other.metadata()[0].Partitions[0].Leader
		e.gateways[1].kill()
		testenv.Sleep(2 * probeInterval)
		require.NotContains(t, []int32{inLeader, -1, 0}, other.metadata()[0].Partitions[0].Leader)
	})
}

func TestRedirectedClientsKeepTheirConnectionsWhenThatLeaderDies(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startLedBySecondNode(t)
		producer, consumer := e.socket(), e.socket()
		requireStoredAt(t, 0, producer.produce(batchWith("a").numbered(0)))
		require.NotEmpty(t, consumer.fetch(fetchFrom(0)).Records)
		require.NoError(t, consumer.fetch(fetchFrom(1)).Err)
		testenv.Sleep(redirectInterval)
		require.Equal(t, kerr.NotLeaderForPartition.Code, producer.produce(batchWith("b").numbered(1)).ErrorCode)
		require.ErrorIs(t, consumer.fetch(fetchFrom(1)).Err, kerr.NotLeaderForPartition)

		testenv.Sleep(10 * time.Second)
		e.cluster.Nodes[1].Kill()
		testenv.Sleep(10 * time.Second)
		require.NoError(t, consumer.fetch(fetchFrom(1)).Err)
		requireStoredAt(t, 1, producer.produce(batchWith("b").numbered(1)))
	})
}
