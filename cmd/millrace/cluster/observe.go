package cluster

import (
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// noMajority is the obstacle of a change whose progress no node can tell.
const noMajority = "the change is recorded, but no node that answers reaches a majority"

// isCurrent reports whether the node that gave a status could bring its metadata up to date.
func isCurrent(s *adminwire.Status) bool { return !s.Stale && s.Metadata.Leader != "" }

// observer reads the cluster's status to follow a change. A node that is cut off still answers, but with what it knew
// before the change. The observer then asks another node, a different one after each failure.
type observer struct {
	call   *cli.Call
	client *client.Client
	turn   int
}

// status returns a page of the status from the connected node, or from another if that node is cut off. The result may
// still be out of date, which the caller checks with isCurrent.
func (o *observer) status(ctx context.Context, topic string, from uint32) (*adminwire.Status, error) {
	ask := func(cl *client.Client) (*adminwire.Status, error) {
		s := new(adminwire.Status)
		return s, raw.Of(cl).Ask(ctx, protocol.OpClusterStatus, topic, &adminwire.StatusRequest{From: from}, s)
	}
	s, err := ask(o.client)
	if err != nil || isCurrent(s) {
		return s, err
	}
	// This node is cut off, so try one of the other nodes that have a client address.
	otherNodes := slices.DeleteFunc(slices.Clone(s.Nodes), func(n adminwire.Node) bool { return n.ID == s.Node || n.Client == "" })
	if len(otherNodes) == 0 {
		return s, nil
	}
	ownAddr := o.call.Addr // verb.Open connects to the call's address, so that is changed for a moment
	o.call.Addr = otherNodes[o.turn%len(otherNodes)].Client
	cl, err := verb.Open(ctx, o.call)
	o.call.Addr = ownAddr
	if err == nil {
		theirs, err := ask(cl)
		if errors.Join(err, cl.Close()) == nil && theirs.Cluster == s.Cluster && isCurrent(theirs) {
			return theirs, nil
		}
	}
	o.turn++ // try another node next time
	return s, nil
}
