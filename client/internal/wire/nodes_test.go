package wire

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/adminwire"
)

func advertising(addrs ...string) (list []adminwire.RouteNode) {
	for i, addr := range addrs {
		list = append(list, adminwire.RouteNode{ID: uint64(i + 1), Client: addr, Up: true})
	}
	return list
}

func candidatesAt(n *nodes, now time.Duration) []string {
	addrs, _ := n.candidates(int64(now))
	return addrs
}

func TestNodesIgnoreLoopbackAddressesOfAnotherMachine(t *testing.T) {
	n := &nodes{given: []string{"a:1"}}
	list := advertising("127.0.0.1:1", "[::1]:1", "0.0.0.0:1", "LocalHost:1", ":1", "", "b:1")
	n.learn(list, false)
	require.Equal(t, []string{"a:1", "b:1"}, candidatesAt(n, 0))
	n.learn(list[:1], true)
	require.Equal(t, []string{"a:1", "127.0.0.1:1"}, candidatesAt(n, 0))
}

func TestNodesRotateAndSkipAddressesThatTimedOut(t *testing.T) {
	n := &nodes{given: []string{"a:1"}}
	n.chosen("a:1", 7)
	n.learn(advertising("a:1", "b:1", "c:1", "d:1", "e:1"), false)
	require.Equal(t, []string{"a:1", "b:1", "c:1", "d:1"}, candidatesAt(n, 0))
	n.failed(2, false, 0)
	n.failed(3, true, 0)
	n.avoid("a:1", 0)
	require.Equal(t, []string{"d:1", "e:1", "b:1", "a:1"}, candidatesAt(n, 0))

	n.learn(advertising("a:1", "b:1", "c:1"), false)
	require.Equal(t, []string{"a:1", "b:1"}, candidatesAt(n, 0), "removed nodes are forgotten")
	require.Equal(t, []string{"a:1", "b:1", "c:1"}, candidatesAt(n, retryUnproven))
	require.False(t, n.alternative(1), "no other address has ever worked")
	n.reached(2, time.Millisecond)
	require.True(t, n.alternative(1))
}

func TestNodesLetOnlyAGivenAddressChangeCluster(t *testing.T) {
	n := &nodes{given: []string{"a:1"}}
	n.chosen("a:1", 7)
	n.learn(advertising("a:1", "b:1"), false)
	require.Error(t, n.checkID("b:1", 8, true))
	require.Error(t, n.checkID("a:1", 8, true))
	require.NoError(t, n.checkID("a:1", 8, false))
	n.chosen("a:1", 8)
	require.Equal(t, []string{"a:1"}, candidatesAt(n, 0))
}

func TestRoutesAreNotReplacedByOlderOnes(t *testing.T) {
	var routes topicRoutes
	merge := func(topic uint64, nodes int, p adminwire.Route) uint64 {
		routes.merge(&adminwire.Routes{Topic: topic, Nodes: advertising("a:1", "b:1")[:nodes], Partitions: []adminwire.Route{p}})
		return routes.leaders[0].node
	}
	require.EqualValues(t, 2, merge(1, 2, adminwire.Route{Leader: 2, Term: 5}))
	require.EqualValues(t, 2, merge(1, 2, adminwire.Route{Leader: 1, Term: 4}))
	require.EqualValues(t, 2, merge(1, 2, adminwire.Route{}))
	require.EqualValues(t, 0, merge(1, 1, adminwire.Route{}), "the leader was removed")
	require.EqualValues(t, 2, merge(1, 2, adminwire.Route{Leader: 2, Term: 6}))
	require.EqualValues(t, 1, merge(2, 2, adminwire.Route{Leader: 1, Term: 1}), "the topic was created again")
}
