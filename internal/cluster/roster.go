package cluster

import (
	"encoding/json"
	"maps"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/cluster/peer"
	"github.com/millrace-mq/millrace/internal/message/nodeop"
)

// roster is the nodes that this node connects to. It can be ahead of the metadata: a node that has just joined, or was
// down while others joined, has to accept a metadata leader before it can learn of that node from the log. So nodes
// tell each other what they know. An id joins once and is removed once, so the lists merge in any order: the roster is
// every node that is known to have joined, except those known to be removed.
type roster struct {
	mu      sync.Mutex
	nodes   []meta.Node // never modified
	removed map[meta.NodeID]bool
	parting []meta.Node // removed, but still connected: they forward requests until their clients have left

	expelled chan struct{} // closed when this node is among the removed
}

// news is what a node knows of the membership.
type news struct {
	Nodes   []meta.Node   `json:"nodes,omitempty"`
	Removed []meta.NodeID `json:"removed,omitempty"`
}

// merge adds news, and reports whether the set of nodes changed. Only the metadata, which is current, replaces a record.
func (r *roster) merge(news news, current bool) (changed bool) {
	if r.removed == nil {
		r.removed = map[meta.NodeID]bool{}
	}
	for _, id := range news.Removed {
		if !r.removed[id] && (current || len(r.removed) < 2*meta.MaxRemoved) {
			r.removed[id], changed = true, true
		}
	}
	nodes := slices.DeleteFunc(slices.Clone(r.nodes), func(n meta.Node) bool { return r.removed[n.ID] })
	for _, node := range news.Nodes {
		switch i := slices.IndexFunc(nodes, func(n meta.Node) bool { return n.ID == node.ID }); {
		case i >= 0 && (current && node.Peer != "" || nodes[i].Peer == ""):
			nodes[i] = node
		case i < 0 && !r.removed[node.ID] && (current || len(nodes) < 2*meta.MaxNodes):
			nodes, changed = append(nodes, node), true
		}
	}
	r.nodes = nodes
	return changed
}

// peers returns the members, including those that this node's metadata lacks.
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

// learn merges news into the roster, connects to its nodes, and passes a change on to them.
func (n *Node) learn(news news, current bool) {
	r := &n.roster
	r.mu.Lock()
	before, member := r.nodes, !r.removed[n.self]
	changed := r.merge(news, current)
	if member && r.removed[n.self] {
		close(r.expelled)
	}
	for _, node := range before {
		if r.removed[node.ID] && node.ID != n.self {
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

// releaseRemoved locks a removed node out as soon as its connections have closed.
func (n *Node) releaseRemoved(_ meta.NodeID, up bool) {
	if !up {
		n.learn(news{}, false)
	}
}

func (n *Node) news() news {
	n.roster.mu.Lock()
	defer n.roster.mu.Unlock()
	return news{n.roster.nodes, slices.Sorted(maps.Keys(n.roster.removed))}
}

// sendRoster tells another node what this one knows, if send is true.
func (n *Node) sendRoster(to meta.NodeID, send bool) {
	if !send {
		return
	}
	news := n.news()
	if list, err := json.Marshal(news.Removed); err == nil && len(news.Removed) > 0 {
		n.net.Send(to, peer.Control, nodeop.Removed, peer.Message{Body: list})
	}
	if list, err := json.Marshal(news.Nodes); err == nil {
		n.net.Send(to, peer.Control, nodeop.Roster, peer.Message{Body: list})
	}
}

func (n *Node) receiveRoster(_ meta.NodeID, _, body []byte) {
	var news news
	if json.Unmarshal(body, &news.Nodes) == nil {
		n.learn(news, false)
	}
}

func (n *Node) receiveRemoved(_ meta.NodeID, _, body []byte) {
	var news news
	if json.Unmarshal(body, &news.Removed) == nil {
		n.learn(news, false)
	}
}
