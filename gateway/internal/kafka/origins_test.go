package kafka

import (
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// socketFrom connects from another host of the in-memory network. Its address is a loopback one, so it may use PLAIN.
func (e *env) socketFrom(host int) *socket {
	nc, err := memnet.DialFrom(e.t.Context(), netip.AddrFrom4([4]byte{127, 1, byte(host >> 8), byte(host)}), e.gateways[0].addr)
	require.NoError(e.t, err)
	e.t.Cleanup(func() { nc.Close() })
	return &socket{Conn: nc, t: e.t}
}

func TestOneHostLeavesConnectionsToTheOthers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.gateways[0].config.MaxConnections = 20
		e.gateways[0].restart()
		for i := range 20 {
			require.Equal(t, i >= 18, e.socketFrom(1).closed(), "connection %d", i)
		}
		e.socketFrom(2).ask(&kmsg.MetadataRequest{})
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestOffsetsAreCommittedAtTheLimitOfConnections(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		e.gateways[0].config.MaxConnections = 1
		e.gateways[0].restart()
		commit := func(s *socket) {
			topic := kmsg.OffsetCommitRequestTopic{Topic: "orders", Partitions: make([]kmsg.OffsetCommitRequestTopicPartition, 1)}
			r := s.ask(&kmsg.OffsetCommitRequest{Version: 8, Group: "g", Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{topic}})
			require.Zero(t, r.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
		}
		open := e.socketFrom(1)
		require.True(t, e.socketFrom(2).closed())
		commit(open)
		require.NoError(t, open.Close())
		synctest.Wait()
		commit(e.socketFrom(2))
	})
}

func TestOneHostCannotUseUpTheBrokersUnauthenticatedConnections(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		var held []*socket
		for i := range maxLoginSlots {
			held = append(held, e.socketFrom(1))
			held[i].ask(&kmsg.ApiVersionsRequest{})
		}
		waiting := e.socketFrom(1)
		waiting.send(&kmsg.ApiVersionsRequest{})
		require.NoError(t, e.franz(withSCRAM("ann", annsPassword)).Ping(t.Context()))
		synctest.Wait()
		require.Zero(t, waiting.Conn.(*memnet.Conn).Unread())
		require.NoError(t, held[0].Close())
		waiting.receive(&kmsg.ApiVersionsRequest{})
	})
}
