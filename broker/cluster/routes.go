package cluster

import (
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// Routes implements adminwire.Admin. It returns what a client needs to send requests directly to leaders: the nodes
// with their addresses and, unless topic is empty, the leader and replicas of each of its partitions. It asks no other
// node.
func (n *Node) Routes(topic string) (*adminwire.Routes, error) {
	routes := &adminwire.Routes{Self: uint64(n.self)}
	for _, m := range n.peers() {
		routes.Nodes = append(routes.Nodes, adminwire.RouteNode{ID: uint64(m.ID), Client: routeText(m.Client), Zone: routeText(m.Zone), Up: n.net.Up(m.ID)})
	}
	if topic == "" {
		return routes, nil
	}
	t := n.Topic(topic)
	if t == nil {
		return nil, unknownTopic(topic)
	}
	routes.Topic, routes.Partitions = t.ID, make([]adminwire.Route, len(t.Partitions))
	for i, p := range t.Partitions {
		leader, term := n.Leader(meta.PartitionID{Topic: t.ID, Partition: uint32(i)})
		route := adminwire.Route{Leader: uint64(leader), Term: term}
		for _, r := range p.Replicas {
			route.Replicas = append(route.Replicas, uint64(r.Node))
		}
		routes.Partitions[i] = route
	}
	return routes, nil
}

// routeText returns a node's address or zone for the routes, or "" if the text is too long to be encoded there. A
// truncated address would point clients to the wrong place.
func routeText(s string) string {
	if len(s) > adminwire.MaxRouteText {
		return ""
	}
	return s
}
