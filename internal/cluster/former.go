package cluster

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/broker/meta"
)

// noteFormer keeps the records of those among before that are no longer members; mu is held. A start restores them by
// replaying the log, back to its last snapshot.
func (c *catalog) noteFormer(before []meta.Node) {
	for _, node := range before {
		if slices.Contains(c.state.Removed(), node.ID) {
			c.former = append(c.former[max(0, len(c.former)+1-meta.MaxRemoved):], node)
		}
	}
}

// removedNamed returns the removed node that a name means, if it means no member. known are the removed nodes whose
// addresses this node has. Any other address may be mistyped, and so means none.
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
