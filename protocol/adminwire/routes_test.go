package adminwire_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

func TestTheLargestRoutesFitAControlFrame(t *testing.T) {
	const nodes, replicas = 64, 2 * 7 // every replica is being moved
	m := adminwire.Routes{Self: 100, Topic: 7}
	text := strings.Repeat("x", adminwire.MaxRouteText)
	for i := range uint64(nodes) {
		m.Nodes = append(m.Nodes, adminwire.RouteNode{ID: 100 + i, Client: text, Zone: text, Up: i%2 == 0})
	}
	for i := range uint64(protocol.MaxPartitions) {
		p := adminwire.Route{Leader: 100 + i%nodes, Term: uint32(i)}
		for r := range uint64(replicas) {
			p.Replicas = append(p.Replicas, 100+(i+r)%nodes)
		}
		m.Partitions = append(m.Partitions, p)
	}
	b := m.AppendTo(nil)
	require.LessOrEqual(t, protocol.HeaderSize+len(b), protocol.MaxControlFrame)
	var got adminwire.Routes
	require.NoError(t, got.Decode(b))
	require.Equal(t, m, got)
	require.ErrorIs(t, got.Decode(b[:len(b)-1]), protocol.BadRequest)
}

func TestRoutesNameOnlyListedNodes(t *testing.T) {
	m := adminwire.Routes{Nodes: []adminwire.RouteNode{{ID: 1}}, Partitions: []adminwire.Route{{Leader: 2, Replicas: []uint64{1, 2}}}}
	require.NoError(t, m.Decode(m.AppendTo(nil)))
	require.Equal(t, []adminwire.Route{{Replicas: []uint64{1}}}, m.Partitions)
	require.Zero(t, m.Leader(1))
}
