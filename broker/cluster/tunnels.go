package cluster

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
)

// maxCutLinks is how many cut links a status lists.
const maxCutLinks = 16

// cutLink says that one node reaches another only through a third.
type cutLink struct {
	From    meta.NodeID `json:"from"`
	To      meta.NodeID `json:"to"`
	Through meta.NodeID `json:"through"`
	Cause   string      `json:"cause"`
}

// cutLinks lists the nodes that this node reaches only through a third one, each with the reason why the direct
// connection fails.
func (n *Node) cutLinks() (list []cutLink) {
	for _, m := range n.peers() {
		if through, cause := n.net.Via(m.ID); through != 0 {
			list = append(list, cutLink{n.self, m.ID, through, fmt.Sprintf("%.300s", cause)})
		}
	}
	return list
}

func (n *Node) describeLink(l cutLink) string {
	return fmt.Sprintf("%s reaches %s only through %s: %s", n.member(l.From).Name(), n.member(l.To).Name(), n.member(l.Through).Name(), l.Cause)
}

// describeLinks returns a line for each pair of nodes that are connected only through a third, for the cluster's
// status. The lines are sorted, and limited to maxCutLinks.
func (n *Node) describeLinks(s *survey) (lines []string) {
	for _, l := range s.cutLinks {
		lines = append(lines, n.describeLink(l))
	}
	slices.Sort(lines)
	return lines[:min(len(lines), maxCutLinks)]
}

// refuseIfCarryingTunnel returns an error if two other nodes reach each other only through node. Their replicas look in
// sync, but may lose their quorum when that node stops.
func (n *Node) refuseIfCarryingTunnel(s *survey, node meta.NodeID) error {
	for _, l := range s.cutLinks {
		if l.Through == node {
			return &protocol.Error{Code: protocol.BadRequest, Detail: n.describeLink(l), Hint: "repair that link first"}
		}
	}
	return nil
}
