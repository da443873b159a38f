package kafka

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func TestTransactionalProducerDoesNotSpinWhileTheBrokerIsDown(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const tooManyDials = 1000
		var dials atomic.Int64
		dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
			if dials.Add(1) > tooManyDials {
				time.Sleep(time.Second) // lets virtual time pass, so that the test fails and does not hang
			}
			return memnet.Dial(ctx, network, addr)
		}
		e := start(t)
		e.createTopic("orders", 1)
		producer := e.franz(kgo.DefaultProduceTopic("orders"), kgo.TransactionalID("copier"), kgo.Dialer(dial),
			kgo.RequestRetries(0), kgo.MaxVersions(kversion.V3_9_0())) // it then repeats AddPartitionsToTxn without a pause
		require.NoError(t, producer.BeginTransaction())
		require.NoError(t, producer.ProduceSync(t.Context(), kgo.StringRecord("before")).FirstErr())
		require.NoError(t, producer.EndTransaction(t.Context(), kgo.TryCommit))

		e.broker.Stop()
		require.NoError(t, producer.BeginTransaction())
		stored := make(chan error, 1)
		producer.Produce(t.Context(), kgo.StringRecord("during"), func(_ *kgo.Record, err error) { stored <- err })
		testenv.Sleep(10 * time.Second)
		e.broker.Resume()
		require.NoError(t, <-stored)
		require.Less(t, dials.Load(), int64(tooManyDials))
	})
}

// reportingListener passes on the connections that it accepts.
type reportingListener struct {
	net.Listener
	accepted chan net.Conn
}

func (l reportingListener) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	if err == nil {
		l.accepted <- nc
	}
	return nc, err
}

// franz-go fails its buffered records after an orderly close before the first response.
func TestConnectionThatWaitsForTheBrokerEndsWithAReset(t *testing.T) {
	hang := func(ctx context.Context, _, _ string) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	testenv.Run(t, func(t *testing.T) {
		e := &env{t: t}
		e.addGateways(1, func(_ int, c *Config) { c.Broker = upstream.New(upstream.Config{Addr: "127.0.0.1:1", Dial: hang}) })
		gateway := e.gateways[0]
		gateway.kill()
		inner, err := memnet.Listen(gateway.addr)
		require.NoError(t, err)
		listener := reportingListener{Listener: inner, accepted: make(chan net.Conn, 1)}
		gateway.serveOn(listener)

		nc := sendFirstRequest(t, gateway.addr)
		require.NoError(t, (<-listener.accepted).Close()) // as the system does for a process that is killed
		_, err = nc.Read(make([]byte, 1))
		require.ErrorIs(t, err, syscall.ECONNRESET)
	})
}

func TestDrainResetsAConnectionThatWaitsForTheBroker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := &env{t: t, broker: testenv.Start(t)}
		answer := make(chan struct{})
		dialLate := func(ctx context.Context, network, addr string) (net.Conn, error) {
			<-answer
			return e.broker.Dial(ctx, network, addr)
		}
		e.addGateways(1, func(_ int, c *Config) {
			c.Broker = upstream.New(upstream.Config{Addr: e.broker.Addr(), Dial: dialLate})
		})
		gateway := e.gateways[0]
		nc := sendFirstRequest(t, gateway.addr)

		drained := make(chan error, 1)
		go func() { drained <- gateway.Shutdown(t.Context()) }()
		synctest.Wait()
		close(answer)
		_, err := nc.Read(make([]byte, 1))
		require.ErrorIs(t, err, syscall.ECONNRESET)
		require.NoError(t, <-drained)
	})
}

func TestDrainResetsAConnectionWhoseFirstRequestIsOnItsWay(t *testing.T) {
	request := new(kmsg.RequestFormatter).AppendRequest(nil, kmsg.NewPtrApiVersionsRequest(), 1)
	for _, arrived := range []int{0, len(request) - 1} {
		testenv.Run(t, func(t *testing.T) {
			gateway := start(t).gateways[0]
			nc, err := memnet.Dial(t.Context(), "tcp", gateway.addr)
			require.NoError(t, err)
			defer nc.Close()
			_, err = nc.Write(request[:arrived])
			require.NoError(t, err)
			synctest.Wait()

			require.NoError(t, gateway.Shutdown(t.Context()))
			_, err = nc.Read(make([]byte, 1))
			require.ErrorIs(t, err, syscall.ECONNRESET, "after %d bytes", arrived)
		})
	}
}

// sendFirstRequest opens a connection, sends ApiVersions, and returns when the gateway has read it.
func sendFirstRequest(t *testing.T, addr string) net.Conn {
	nc, err := memnet.Dial(t.Context(), "tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = nc.Close() }) // it may have been reset
	_, err = nc.Write(new(kmsg.RequestFormatter).AppendRequest(nil, kmsg.NewPtrApiVersionsRequest(), 1))
	require.NoError(t, err)
	synctest.Wait()
	return nc
}
