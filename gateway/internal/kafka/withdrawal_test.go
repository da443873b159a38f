package kafka

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

const takeoverTime = 10 * time.Second

// dialFault replaces the new connections of a gateway to the broker.
type dialFault func(context.Context) (net.Conn, error)

func refuseDial(context.Context) (net.Conn, error) { return nil, syscall.ECONNREFUSED }

func dropDial(ctx context.Context) (net.Conn, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func acceptInSilence(context.Context) (net.Conn, error) {
	nc, _ := net.Pipe()
	return nc, nil
}

func refuseAtLimit(context.Context) (net.Conn, error) {
	return nil, &protocol.Error{Code: protocol.Quota, Detail: "connections"}
}

// startPair runs a standalone broker and two gateways, each with a fault that is nil at first.
func startPair(t *testing.T) (*env, *[2]atomic.Pointer[dialFault]) {
	var faults [2]atomic.Pointer[dialFault]
	e := &env{t: t, broker: testenv.Start(t)}
	e.native = e.broker.Client()
	e.addGateways(len(faults), func(i int, c *Config) {
		dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
			if fault := faults[i].Load(); fault != nil {
				return (*fault)(ctx)
			}
			return e.broker.Dial(ctx, network, addr)
		}
		c.Broker = upstream.New(upstream.Config{Addr: e.broker.Addr(), Dial: dial})
	})
	return e, &faults
}

// listedGateways returns the number of brokers in the metadata.
func (s *socket) listedGateways() int {
	return len(s.ask(&kmsg.MetadataRequest{}).(*kmsg.MetadataResponse).Brokers)
}

// requireListed keeps the connections busy, and requires that both gateways stay in their metadata.
func requireListed(t *testing.T, sockets ...*socket) {
	for range 2 * takeoverTime / time.Second {
		testenv.Sleep(time.Second)
		for _, s := range sockets {
			require.Equal(t, 2, s.listedGateways())
		}
	}
}

func TestGatewayWithoutABrokerWithdrawsAndReturns(t *testing.T) {
	for name, fault := range map[string]dialFault{"refused": refuseDial, "dropped": dropDial, "frozen": acceptInSilence} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				e, faults := startPair(t)
				attached := e.socketTo(e.gateways[1])
				require.Equal(t, 2, attached.listedGateways())

				faults[1].Store(&fault)
				testenv.Sleep(takeoverTime)
				require.Equal(t, 1, e.socket().listedGateways())
				require.True(t, attached.closed())

				faults[1].Store(nil)
				testenv.Sleep(takeoverTime)
				requireListed(t, e.socket(), e.socketTo(e.gateways[1]))
			})
		})
	}
}

func TestGatewayInANodeThatIsCutOffWithdraws(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions = 4
		e := startCluster(t, 0)
		e.addGateways(2, func(i int, c *Config) {
			c.Broker = upstream.New(upstream.Config{Local: e.cluster.Nodes[i].DialInMemory, NoRouting: true})
		})
		e.createTopic("orders", partitions)
		producer := e.franz(kgo.RecordPartitioner(kgo.ManualPartitioner()))
		publish := func() {
			for partition := range int32(partitions) {
				require.NoError(t, producer.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Partition: partition}).FirstErr())
			}
		}
		publish()

		for _, other := range e.cluster.Others(e.cluster.Nodes[1]) {
			e.cluster.Cut(other, e.cluster.Nodes[1])
			e.cluster.Cut(e.cluster.Nodes[1], other)
		}
		testenv.Sleep(takeoverTime)
		require.Equal(t, 1, e.socket().listedGateways())
		require.ErrorIs(t, e.gateways[1].config.Broker.Check(t.Context()), upstream.ErrUnfit)
		publish()

		e.cluster.Heal()
		testenv.Sleep(takeoverTime)
		require.Equal(t, 2, e.socket().listedGateways())
	})
}

func TestGatewaysStayListedWhileNoneCanServe(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, faults := startPair(t)
		first, second := e.socket(), e.socketTo(e.gateways[1])
		requireListed(t, first, second)
		for _, fault := range []*dialFault{new(dialFault(refuseDial)), nil} {
			faults[0].Store(fault)
			testenv.Sleep(probeInterval) // the other one notices later
			faults[1].Store(fault)
			requireListed(t, first, second)
		}
	})
}

func TestGatewayKeepsItsClientsWhileItsBrokerIsOverloaded(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, faults := startPair(t)
		first, second := e.socket(), e.socketTo(e.gateways[1])
		requireListed(t, first, second)
		for _, fault := range []dialFault{refuseAtLimit, acceptInSilence} {
			faults[1].Store(&fault)
			requireListed(t, first, second)
		}
	})
}

func TestFullGatewayStaysListed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, _ := startPair(t)
		testenv.Sleep(probeInterval / 2) // between two probes
		e.gateways[1].config.MaxConnections = 1
		e.gateways[1].restart()
		requireListed(t, e.socket(), e.socketTo(e.gateways[1]))
	})
}

func TestMetadataOmitsAProxyWithoutItsGateway(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, _ := startPair(t)
		e.gateways[1].kill()
		proxy, err := memnet.Listen(e.gateways[1].addr)
		require.NoError(t, err)
		defer proxy.Close()
		go func() {
			for nc, err := proxy.Accept(); err == nil; nc, err = proxy.Accept() {
				_ = awaitByte(nc, time.Millisecond) // the time for its own attempt to connect
				nc.Close()
			}
		}()
		testenv.Sleep(takeoverTime)
		require.Equal(t, 1, e.socket().listedGateways())
	})
}

func TestClientWaitsWhileTheBrokerThrottlesNewConnections(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, faults := startPair(t)
		throttle := dialFault(func(context.Context) (net.Conn, error) { return nil, protocol.Throttled })
		faults[0].Store(&throttle)
		time.AfterFunc(2*time.Second, func() { faults[0].Store(nil) })
		require.Equal(t, 2, e.socket().listedGateways())
	})
}

func TestSlowNodeCausesNoHandshakeAtAnother(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const first, second = "127.0.0.1:1", "127.0.0.1:2"
		var slow, triedSecond atomic.Bool
		e := &env{t: t, broker: testenv.Start(t)}
		dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr == second {
				triedSecond.Store(true)
			} else if slow.Load() {
				return acceptInSilence(ctx)
			}
			return e.broker.Dial(ctx, network, e.broker.Addr())
		}
		e.addGateways(1, func(_ int, c *Config) {
			c.Broker = upstream.New(upstream.Config{Addr: first + "," + second, Dial: dial})
		})
		attached, waiting := e.socket(), e.socket()
		attached.listedGateways()

		slow.Store(true)
		waiting.send(&kmsg.ApiVersionsRequest{})
		for range 20 {
			testenv.Sleep(100 * time.Millisecond)
			attached.listedGateways()
		}
		require.False(t, triedSecond.Load())
		waiting.receive(&kmsg.ApiVersionsRequest{}) // the first node has become silent
	})
}
