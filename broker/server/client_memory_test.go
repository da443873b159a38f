package server_test

import (
	"crypto/tls"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// fillClientMemory leaves no room for requests of a priority, until free is called.
func fillClientMemory(b *brokertest.Broker, p clientmem.Priority) (free func()) {
	clients := b.Broker.Clients()
	bytes := clients.Room(p) + 1<<20 // the limit moves with the state
	clients.Add(bytes)
	return func() { clients.Add(-bytes) }
}

func (p *peer) refusedForMemory(op protocol.Opcode, handle uint32, key string, m message) {
	p.t.Helper()
	refusal := p.refused(p.call(op, 0, handle, key, m))
	require.Equal(p.t, clientmem.Setting, refusal.Setting)
	require.True(p.t, refusal.Retriable())
}

func TestClientMemoryCountsWhatAConnectionHolds(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		dial(t, b.Addr()) // it does not count before its handshake
		p := connect(t, b)
		p.queueSubscribe(p.open("t", 0).Handle, 1, "q", 0)
		synctest.Wait()
		require.EqualValues(t, clientmem.Connection+clientmem.Handle+clientmem.Subscription, stat(b, "client_memory_bytes"))
		require.NoError(t, p.nc.Close())
		synctest.Wait()
		require.Zero(t, stat(b, "client_memory_bytes"))
	})
}

func TestClientMemoryRefusesNewClientsBeforeConnectedOnes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		worker, producer := connect(t, b), connect(t, b)
		handle := worker.open("t", 0).Handle
		worker.queueSubscribe(handle, 1, "q", 0)

		fillClientMemory(b, clientmem.NewClient)
		dial(t, b.Addr()).refusedForMemory(protocol.OpHello, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1})
		b.Client(client.Name("millrace"))
		opened := producer.open("t", 0).Handle
		producer.refusedForMemory(protocol.OpSubscribe, opened, "", &protocol.Subscribe{Subscription: 1})
		worker.queueSubscribe(handle, 2, "q", 0)

		fillClientMemory(b, clientmem.Connected)
		producer.refusedForMemory(protocol.OpOpen, 0, "t", &protocol.Open{})
		m := protocol.QueueSubscribe{Subscription: 3, Consumer: 3, Spec: protocol.SubscriptionSpec{Name: "q"}}
		worker.refusedForMemory(protocol.OpQueueSubscribe, handle, "", &m)
		m.Flags = protocol.QueueDetached
		worker.queueSubscribeAs(handle, m)

		fillClientMemory(b, clientmem.Settling)
		producer.publish(opened, protocol.LevelTopic, "job")
		worker.credit(1, 1)
		worker.handout()
	})
}

func TestClientMemoryWarnsFirstAndBorrowsFromState(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		clients, before := b.Broker.Clients(), stat(b, "state_limit_bytes")
		bytes := clients.Limit() / 100 * 85
		clients.Add(bytes)
		connect(t, b)
		require.Contains(t, fmt.Sprint(b.Broker.Warnings()), "the memory for clients is 8")
		b.Broker.Tend(t.Context())
		require.Less(t, stat(b, "state_limit_bytes"), before/2)

		clients.Add(-bytes)
		b.Broker.Tend(t.Context())
		require.Equal(t, before, stat(b, "state_limit_bytes"))
		require.Empty(t, b.Broker.Warnings())
	})
}

func TestClientMemoryDelaysAWorkerUntilThereIsRoom(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.publish(p.open("t", 0).Handle, protocol.LevelTopic, "job")
		q, err := b.Client().Queue("t", "q")
		require.NoError(t, err)
		time.AfterFunc(time.Minute, fillClientMemory(b, clientmem.NewClient))
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, d.Ack(t.Context()))
			break
		}
		require.Positive(t, stat(b, "client_memory_refusals"))
	})
}

func TestTLSClientsBeyondTheLimitAreToldWhy(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := newAuthority(t, "ca")
		option, _ := withTLS(t, a, "")
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
			option(o)
			o.Connections, o.Strangers = 1, 100
		}})
		trust := &tls.Config{RootCAs: a.pool}
		first := dialTLS(t, b.Addr(), trust).greetWith(0, 0)
		h, detail := dialTLS(t, b.Addr(), trust).frame()
		require.Equal(t, protocol.Quota, h.GoAwayStatus())
		require.Contains(t, string(detail), "limits.connections")

		for range 30 {
			dialConn(t, b.Addr())
		}
		synctest.Wait()
		require.EqualValues(t, 1+16, stat(b, "connections"))
		require.NoError(t, first.nc.Close())
		synctest.Wait()
		dialTLS(t, b.Addr(), trust).greetWith(0, 0) // the refused connections do not take its place
	})
}
