package cluster

import (
	"net"
	"slices"

	"github.com/millrace-mq/millrace/internal/meta"
)

// formerMembers returns the records of the removed nodes that this node has seen leave.
func (n *Node) formerMembers() []meta.Node {
	n.roster.mu.Lock()
	defer n.roster.mu.Unlock()
	return slices.Clip(n.roster.former)
}

// removedNamed returns the removed node that a name means, if it means no member. known are the removed nodes whose
// addresses this node has. If it lacks some, any other address may be a former member's, and the id is 0.
func removedNamed(s *meta.State, name string, known []meta.Node) (id meta.NodeID, removed bool) {
	if slices.ContainsFunc(s.Nodes(), func(node meta.Node) bool { return names(name, node) }) {
		return 0, false
	}
	records := make(map[meta.NodeID]meta.Node, len(known))
	for _, node := range known {
		records[node.ID] = node
	}
	complete := true
	for _, id := range slices.Backward(s.Removed()) {
		node, ok := records[id]
		if node.ID = id; names(name, node) {
			return id, true
		}
		complete = complete && ok
	}
	_, _, err := net.SplitHostPort(name)
	return 0, !complete && err == nil
}
