package kafka

import (
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestClientMemoryRefusesNewConnectionsAndKeepsTheOthers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		clients := e.gateways[0].clients()
		clients.SetMemoryLimit(64 << 20)
		served := e.socket()
		served.ask(&kmsg.MetadataRequest{})
		silent := e.socket()
		synctest.Wait()
		require.EqualValues(t, 2*clientmem.KafkaConnection+clientmem.Link, clients.Used())

		filled := clients.Room(clientmem.NewClient)
		clients.Add(filled)
		refused := e.socket()
		testenv.Sleep(transferTimeout)
		require.True(t, refused.closed())
		silent.send(&kmsg.MetadataRequest{})
		testenv.Sleep(transferTimeout)
		require.True(t, silent.closed())
		require.EqualValues(t, 2, clients.Refusals())
		served.ask(&kmsg.MetadataRequest{})

		require.NoError(t, served.Close())
		synctest.Wait()
		require.Equal(t, filled, clients.Used())
	})
}

func TestClientMemoryLimitsThePartitionsOfConnectedClients(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("t", 1)
		b, clients := e.connect(), e.gateways[0].clients()
		clients.SetMemoryLimit(64 << 20)
		clients.Add(clients.Room(clientmem.Connected) - 1)
		_, err := b.Conn.Open(t.Context(), "t", 0)
		require.NoError(t, err)
		_, err = b.Conn.Open(t.Context(), "t", 0)
		require.ErrorIs(t, err, protocol.Throttled)
	})
}

func TestClientMemoryDelaysAProducerUntilThereIsRoom(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("t", 1)
		clients := e.gateways[0].clients()
		clients.SetMemoryLimit(0)
		refused := e.socket()
		synctest.Wait()
		_, err := refused.Conn.Read(make([]byte, 1))
		require.ErrorIs(t, err, syscall.ECONNRESET)

		time.AfterFunc(5*time.Second, func() { clients.SetMemoryLimit(64 << 20) })
		require.NoError(t, e.franz().ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())
	})
}
