package cluster

import (
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

// noteFormer remembers the addresses of nodes that have just been removed, so that a repeated removal by address is
// still recognized. before is the members before the change. A restart finds them again by replaying the log since its
// last snapshot. The caller holds mu.
func (c *catalog) noteFormer(before []meta.Node) {
	for _, node := range before {
		if slices.Contains(c.state.Removed(), node.ID) {
			c.former = append(c.former[max(0, len(c.former)+1-meta.MaxRemoved):], node)
		}
	}
}

// removedNamed returns the removed node that name refers to, unless it also refers to a current member. known has the
// removed nodes whose addresses this node remembers. Any other address may be a typing error, and matches nothing.
func removedNamed(s *meta.State, name string, known []meta.Node) (id meta.NodeID, removed bool) {
	named := func(node meta.Node) bool { return names(name, node) }
	if slices.ContainsFunc(s.Nodes(), named) {
		return 0, false
	}
	for _, id := range slices.Backward(s.Removed()) {
		if named(meta.Node{ID: id}) || slices.ContainsFunc(known, func(node meta.Node) bool { return node.ID == id && named(node) }) {
			return id, true
		}
	}
	return 0, false
}
