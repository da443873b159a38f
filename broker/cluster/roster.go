package cluster

import (
	"encoding/json"
	"maps"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// roster is the set of nodes that this node connects to. It can be ahead of the metadata: a node that has just joined,
// or was down while others joined, has to accept a metadata leader before it can learn of that node from the log. So
// nodes tell each other what they know. An ID joins once and is removed once, so the lists merge in any order: the
// roster is every node that is known to have joined, except those known to be removed.
type roster struct {
	mu      sync.Mutex
	nodes   []meta.Node // never modified
	removed map[meta.NodeID]bool
	parting []meta.Node // removed, but still connected: they forward requests until their clients have left

	expelled chan struct{} // closed when this node is among the removed
}

// memberList is what one source knows of the nodes that have joined and of those that were removed.
type memberList struct {
	Nodes   []meta.Node   `json:"nodes,omitempty"`
	Removed []meta.NodeID `json:"removed,omitempty"`
}

// listSource is the origin of a memberList.
type listSource bool

const (
	fromPeer     listSource = false // told by another node, now or when this one joined; it may be stale
	fromMetadata listSource = true  // read from this node's metadata
)

// merge adds a list to the roster, and reports whether the set of nodes changed. A list that is not from the metadata
// may be stale, so it can add a node or its missing address but replace no address. It also cannot grow the roster
// without bound.
func (r *roster) merge(list memberList, source listSource) (changed bool) {
	trusted := source == fromMetadata
	if r.removed == nil {
		r.removed = map[meta.NodeID]bool{}
	}
	for _, id := range list.Removed {
		if !r.removed[id] && (trusted || len(r.removed) < 2*meta.MaxRemoved) {
			r.removed[id], changed = true, true
		}
	}
	nodes := slices.DeleteFunc(slices.Clone(r.nodes), func(n meta.Node) bool { return r.removed[n.ID] })
	for _, node := range list.Nodes {
		switch i := slices.IndexFunc(nodes, func(n meta.Node) bool { return n.ID == node.ID }); {
		// Update a known node with an address from the metadata, or if it has no address yet.
		case i >= 0 && (trusted && node.Peer != "" || nodes[i].Peer == ""):
			nodes[i] = node
		case i < 0 && !r.removed[node.ID] && (trusted || len(nodes) < 2*meta.MaxNodes):
			nodes, changed = append(nodes, node), true
		}
	}
	r.nodes = nodes
	return changed
}

// peers returns all known members, including this node. Unlike Nodes, it includes members that other nodes have told of
// and this node's metadata does not have yet.
func (n *Node) peers() []meta.Node {
	nodes := slices.Clone(n.Nodes())
	n.roster.mu.Lock()
	defer n.roster.mu.Unlock()
	for _, node := range n.roster.nodes {
		if !slices.ContainsFunc(nodes, func(m meta.Node) bool { return m.ID == node.ID }) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// updateRoster merges a list of members into the roster, and makes the connections match the result. If the roster
// changed, it sends it to all other nodes. If the list says that this node was removed, watchMembership stops the node.
func (n *Node) updateRoster(list memberList, source listSource) {
	r := &n.roster
	r.mu.Lock()
	before, member := r.nodes, !r.removed[n.self]
	changed := r.merge(list, source)
	if member && r.removed[n.self] {
		close(r.expelled)
	}
	for _, node := range before {
		if r.removed[node.ID] && node.ID != n.self {
			// A removed node stays connected until it goes down, because it forwards requests until its clients have
			// left.
			r.parting = append(r.parting, node)
			if n.started.Load() {
				n.log.Info("node was removed from the cluster", "node", node.ID.String(), "addr", node.Client)
			}
		}
	}
	r.parting = slices.DeleteFunc(r.parting, func(node meta.Node) bool { return !n.net.Up(node.ID) })
	nodes := slices.Concat(r.nodes, r.parting)
	n.net.SetMembers(nodes)
	r.mu.Unlock()
	for _, node := range nodes {
		n.sendRoster(node.ID, changed)
	}
}

// releaseRemoved locks a removed node out as soon as its connections have closed. An empty update is enough to drop it
// from roster.parting.
func (n *Node) releaseRemoved(_ meta.NodeID, up bool) {
	if !up {
		n.updateRoster(memberList{}, fromPeer)
	}
}

// knownMembers returns the content of the roster.
func (n *Node) knownMembers() memberList {
	n.roster.mu.Lock()
	defer n.roster.mu.Unlock()
	return memberList{n.roster.nodes, slices.Sorted(maps.Keys(n.roster.removed))}
}

// sendRoster sends the roster to a node, if send is true. It has that parameter so that it can serve as a peer.Net
// watcher, which sends to each node that comes up.
func (n *Node) sendRoster(to meta.NodeID, send bool) {
	if !send {
		return
	}
	known := n.knownMembers()
	if list, err := json.Marshal(known.Removed); err == nil && len(known.Removed) > 0 {
		n.net.Send(to, peer.Control, nodeop.Removed, peer.Message{Body: list})
	}
	if list, err := json.Marshal(known.Nodes); err == nil {
		n.net.Send(to, peer.Control, nodeop.Roster, peer.Message{Body: list})
	}
}

// receiveRoster merges the list of members that another node has sent with sendRoster. It ignores a malformed list.
func (n *Node) receiveRoster(_ meta.NodeID, _, body []byte) {
	var list memberList
	if json.Unmarshal(body, &list.Nodes) == nil {
		n.updateRoster(list, fromPeer)
	}
}

// receiveRemoved merges the list of removed nodes that another node has sent with sendRoster. It ignores a malformed
// list.
func (n *Node) receiveRemoved(_ meta.NodeID, _, body []byte) {
	var list memberList
	if json.Unmarshal(body, &list.Removed) == nil {
		n.updateRoster(list, fromPeer)
	}
}
