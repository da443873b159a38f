package kafka

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/broker/clientmem"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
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
