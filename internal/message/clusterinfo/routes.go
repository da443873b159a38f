package clusterinfo

import (
	"encoding/binary"
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// MaxRouteText is the longest address or zone in Routes, in bytes. With it the largest reply fits a control frame.
const MaxRouteText = 255

// Routes is the reply to ROUTES, whose key is a topic or empty. It is what one node knows without asking another, so
// it can be out of date. On the wire a partition names a node by its position in the list of nodes, counted from 1.
//
//	self u64 | topic u64 | count u32 | count × ( id u64 | client str | zone str | up u8 ) |
//	count u32 | count × ( leader u8 | term u32 | count u32 | count × ( node u8 ) )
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

// AppendTo appends the message to dst. A node that is not in Nodes is written as none.
func (m *Routes) AppendTo(dst []byte) []byte {
	be := binary.BigEndian
	dst = be.AppendUint64(dst, m.Self)
	dst = be.AppendUint64(dst, m.Topic)
	dst = be.AppendUint32(dst, uint32(len(m.Nodes)))
	positions := make(map[uint64]byte, len(m.Nodes))
	for i, n := range m.Nodes {
		positions[n.ID] = byte(i + 1)
		up := byte(0)
		if n.Up {
			up = 1
		}
		dst = be.AppendUint64(dst, n.ID)
		dst = protocol.AppendStr(dst, n.Client)
		dst = protocol.AppendStr(dst, n.Zone)
		dst = append(dst, up)
	}
	dst = be.AppendUint32(dst, uint32(len(m.Partitions)))
	for _, p := range m.Partitions {
		dst = append(dst, positions[p.Leader])
		dst = be.AppendUint32(dst, p.Term)
		dst = be.AppendUint32(dst, uint32(len(p.Replicas)))
		for _, id := range p.Replicas {
			dst = append(dst, positions[id])
		}
	}
	return dst
}

// Decode reads the message from src. A position outside the list of nodes is read as none.
func (m *Routes) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = Routes{Self: c.U64(), Topic: c.U64()}
	var ids [math.MaxUint8 + 1]uint64
	for i := range protocol.Room(&m.Nodes, c.Count(math.MaxUint8, 13)) {
		m.Nodes = append(m.Nodes, RouteNode{ID: c.U64(), Client: c.Str(), Zone: c.Str(), Up: c.U8() != 0})
		ids[i+1] = m.Nodes[i].ID
	}
	for range protocol.Room(&m.Partitions, c.Count(protocol.MaxPartitions, 9)) {
		p := Route{Leader: ids[c.U8()], Term: c.U32()}
		for range c.Count(math.MaxUint8, 1) {
			if id := ids[c.U8()]; id != 0 {
				p.Replicas = append(p.Replicas, id)
			}
		}
		m.Partitions = append(m.Partitions, p)
	}
	return c.Done("ROUTES reply")
}
