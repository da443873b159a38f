package kafka

import (
	"crypto/tls"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

// moveInto restarts the first gateway as a part of a node. config is for its clients, and may be nil.
func (e *env) moveInto(node *server.Server, config *tls.Config) {
	local := inproc.Listen()
	go node.Serve(local)
	g := e.gateways[0]
	g.kill()
	g.config.Broker = upstream.New(upstream.Config{Local: local.Dial, NoRouting: true})
	l, err := memnet.Listen(g.addr)
	require.NoError(e.t, err)
	var clients net.Listener = l
	if config != nil {
		clients = NewTLSListener(clients, config, g.config.Broker.Clients())
	}
	g.serveOn(clients)
}

func startInNode(t *testing.T, config *tls.Config) *env {
	e := start(t)
	e.createTopic("orders", 1)
	e.moveInto(e.broker.Server, config)
	return e
}

func nodeStat(node *server.Server, name string) uint64 {
	synctest.Wait()
	stats := node.Stats()
	return stats[slices.IndexFunc(stats, func(s protocol.Stat) bool { return s.Name == name })].Value
}

// joinLoop publishes until a publish loop of the node has taken one of the batches, and returns their values.
func (s *socket) joinLoop(node *server.Server) (values []string) {
	for runs := nodeStat(node, "loop_runs"); nodeStat(node, "loop_runs") == runs; {
		require.Less(s.t, len(values), 300, "no loop serves the producer")
		require.Zero(s.t, s.produce(batchWith("early")).ErrorCode)
		values = append(values, "early")
	}
	return values
}

func TestAPublishLoopKeepsTheOrderOfAProducersRequests(t *testing.T) {
	for _, encrypted := range []bool{false, true} {
		testenv.Run(t, func(t *testing.T) {
			var config *tls.Config
			if encrypted {
				config = tlstest.Config(t)
			}
			e := startInNode(t, config)
			s := e.socket()
			if encrypted {
				nc, err := new(tlstest.Links).DialTLS(config)(t.Context(), "tcp", e.gateways[0].addr)
				require.NoError(t, err)
				defer nc.Close()
				s.Conn = nc
			}
			var want []string
			sequence := int32(0)
			// The larger paddings make the connection leave the loop.
			for _, padding := range []int{0, 20 << 10, 100 << 10} {
				want = append(want, s.joinLoop(e.broker.Server)...)
				values := slices.Concat(numbers(0, 3, 0), numbers(3, 4, padding), numbers(4, 7, 0))
				for _, value := range values {
					s.send(batchWith(value).numbered(sequence).request())
					sequence++
				}
				s.send(&kmsg.MetadataRequest{})
				for i := range values {
					requireStoredAt(t, int64(len(want)+i), s.produced())
				}
				s.receive(&kmsg.MetadataRequest{})
				want = append(want, values...)
			}
			require.Equal(t, want, e.stored())
			e.requireNoMemoryInUse()
		})
	}
}

// A loop would flush once for each of this producer's requests, because only one can wait in the pipe.
func TestNoPublishLoopServesRequestsThatFillMuchOfThePipe(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startInNode(t, nil)
		s := e.socket()
		s.joinLoop(e.broker.Server)
		require.EqualValues(t, 1, nodeStat(e.broker.Server, "loop_connections"))
		for range 3 {
			require.Zero(t, s.produce(batchWith(numbers(0, 1, inproc.PipeBuffer/2)...)).ErrorCode)
			require.Zero(t, nodeStat(e.broker.Server, "loop_connections"))
		}
	})
}

func TestAPublishLoopServesConcurrentProducersWithoutAPool(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startInNode(t, nil)
		const each = 2 * poolStreak
		var producers sync.WaitGroup
		for id := range 2 * minPooled {
			c := e.franz(kgo.ProducerLinger(0))
			producers.Go(func() {
				for i := range each {
					assert.NoError(t, c.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: fmt.Append(nil, id, " ", i)}).FirstErr())
				}
			})
		}
		producers.Wait()
		require.NotZero(t, nodeStat(e.broker.Server, "loop_runs"))
		require.Empty(t, e.gateways[0].pools.newest)
		byProducer := map[string][]string{}
		for _, value := range e.stored() {
			id, i, _ := strings.Cut(value, " ")
			byProducer[id] = append(byProducer[id], i)
		}
		require.Len(t, byProducer, 2*minPooled)
		for _, got := range byProducer {
			require.Equal(t, numbers(0, each, 0), got)
		}
	})
}

func TestAPublishLoopDoesNotWaitForAProducerThatStopsMidway(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startInNode(t, nil)
		slow, other := e.socket(), e.socket()
		stored := len(slow.joinLoop(e.broker.Server)) + len(other.joinLoop(e.broker.Server))
		slow.sent++
		request := encodeRequest(batchWith("slow").request(), slow.sent)
		_, err := slow.Write(request[:20])
		require.NoError(t, err)
		requireStoredAt(t, int64(stored), other.produce(batchWith("other")))
		_, err = slow.Write(request[20:])
		require.NoError(t, err)
		requireStoredAt(t, int64(stored+1), slow.produced())

		require.NoError(t, slow.Close())
		require.EqualValues(t, 1, nodeStat(e.broker.Server, "loop_connections"))
		require.NoError(t, e.gateways[0].Shutdown(t.Context()))
		require.True(t, other.closed())
		require.Zero(t, nodeStat(e.broker.Server, "loop_connections"))
	})
}

// The gateway runs in each node in turn. One leads the partition, and the others forward its batches.
func TestAPublishLoopInAClusterAppliesTheRightsOfALogin(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startGuarded(t, false)
		var inLoops uint64
		for _, n := range g.cluster.Nodes {
			g.allow("orders", protocol.RightWrite, protocol.RightDescribe)
			g.moveInto(n.Server, nil)
			c := g.franz(withSCRAM("ann", annsPassword), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
			produce := func() error {
				return c.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("small")}).FirstErr()
			}
			before := nodeStat(n.Server, "loop_runs")
			for range 10 {
				require.NoError(t, produce())
			}
			inLoops += min(1, nodeStat(n.Server, "loop_runs")-before)
			require.Equal(t, 10, g.acknowledged(converted))
			g.allow("orders", protocol.RightDescribe)
			require.ErrorIs(t, produce(), kerr.TopicAuthorizationFailed)
			c.Close()
		}
		require.NotZero(t, inLoops)
		require.Len(t, g.stored(), 30)
	})
}

func TestANodesGatewayRefusesADamagedBatch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startInNode(t, nil)
		s, q := e.socket(), largeBatch(t, codecNone).request()
		q.Topics[0].Partitions[0].Records[minUnchanged/2] ^= 1
		s.send(q)
		require.Equal(t, kerr.CorruptMessage.Code, s.produced().ErrorCode)
		requireStoredAt(t, 0, s.produce(largeBatch(t, codecNone)))
		require.Equal(t, 1, e.acknowledged(unchanged))
		require.Equal(t, largeValues, e.stored())
	})
}

func TestARequestsFirstBufferDependsOnThePreviousRequest(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		request := encodeRequest(batchWith(strings.Repeat("x", 900<<10)).request(), 2)
		heldAfter := func(previous int) int {
			s := e.socket()
			defer s.Close()
			require.Zero(t, s.produce(batchWith(strings.Repeat("x", previous))).ErrorCode)
			e.requireNoMemoryInUse()
			_, err := s.Write(request[:100])
			require.NoError(t, err)
			synctest.Wait()
			used, _ := e.gateways[0].memory.state()
			return used
		}
		require.Zero(t, heldAfter(100), "a false size holds only the connection's allowance")
		require.Equal(t, 1<<20, heldAfter(200<<10), "the request needs no second buffer")
	})
}
