package adminwire

import (
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// MaxRouteText is the longest address or zone in Routes, in bytes. With it the largest reply fits a control frame.
const MaxRouteText = 255

// Routes is the nodes of the cluster and where the partitions of the key's topic are, as far as the answering node
// knows. A key needs one of the rights read, write and describe.
//
//wire:message name=RoutesReply,label=ROUTES reply,as=encodedRoutes
type Routes struct {
	Self       uint64 // id of the node that answered
	Topic      uint64 // id of the topic; 0 without a key
	Nodes      []RouteNode
	Partitions []Route // by partition number
}

// RouteNode is a member as clients see it.
type RouteNode struct {
	ID     uint64
	Client string // advertised address; empty = none
	Zone   string
	Up     bool // the answering node reaches it
}

// Route says where a partition is, by node ids.
type Route struct {
	Leader   uint64 // 0 = none is known
	Term     uint32
	Replicas []uint64
}

// Node returns the node with an id, or the zero RouteNode.
func (m *Routes) Node(id uint64) RouteNode {
	for _, n := range m.Nodes {
		if n.ID == id {
			return n
		}
	}
	return RouteNode{}
}

// Leader returns the leader of a partition, or 0 if the partition has none or does not exist.
func (m *Routes) Leader(partition uint32) uint64 {
	if uint64(partition) >= uint64(len(m.Partitions)) {
		return 0
	}
	return m.Partitions[partition].Leader
}

// encodedRoutes is Routes with the positions of nodes instead of their ids.
//
//wire:part unlisted
type encodedRoutes struct {
	Self       uint64         // id of the node that answers
	Topic      uint64         // id of the topic; 0 without a key
	Nodes      []RouteNode    `wire:"max=255"`
	Partitions []encodedRoute `wire:"max=protocol.MaxPartitions"` // from partition 0
}

type encodedRoute struct {
	Leader   uint8   // position in nodes, counted from 1; 0 = none
	Term     uint32  // of the leader; of two answers, the higher term is the newer
	Replicas []uint8 `wire:"max=255,item=node"` // positions, as for the leader
}

// appendTo encodes the routes. To save space, each partition names its nodes by their positions in Nodes instead of
// their ids. A node that is not in Nodes is written as none.
func (m *Routes) appendTo(dst []byte) []byte {
	positions := make(map[uint64]uint8, len(m.Nodes))
	for i, n := range m.Nodes {
		positions[n.ID] = uint8(i + 1)
	}
	encoded := encodedRoutes{m.Self, m.Topic, m.Nodes, make([]encodedRoute, len(m.Partitions))}
	for i, p := range m.Partitions {
		route := encodedRoute{Leader: positions[p.Leader], Term: p.Term}
		for _, id := range p.Replicas {
			route.Replicas = append(route.Replicas, positions[id])
		}
		encoded.Partitions[i] = route
	}
	return encoded.appendTo(dst)
}

// decode reads the routes, and turns the positions of nodes back into their ids. A position outside the list of nodes
// is read as none.
func (m *Routes) decode(f *protocol.Fields) {
	var encoded encodedRoutes
	encoded.decode(f)
	var ids [math.MaxUint8 + 1]uint64
	for i, n := range encoded.Nodes {
		ids[i+1] = n.ID
	}
	*m = Routes{Self: encoded.Self, Topic: encoded.Topic, Nodes: encoded.Nodes}
	protocol.Room(&m.Partitions, len(encoded.Partitions))
	for _, route := range encoded.Partitions {
		p := Route{Leader: ids[route.Leader], Term: route.Term}
		for _, position := range route.Replicas {
			if id := ids[position]; id != 0 {
				p.Replicas = append(p.Replicas, id)
			}
		}
		m.Partitions = append(m.Partitions, p)
	}
}
