package peer

import (
	"context"
	"crypto/tls"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// A recovery gives a cluster a new Options.Cluster. Former members are refused with FENCED. A refusal carries no
// proof, so they believe it only after a probe, which is accepted and authenticates the list of superseded ids.

// refuseFormer returns the refusal for a former member, which still presents the cluster's ID from before a recovery. A
// probe is accepted, because only a completed handshake proves to that node that it was left out.
func refuseFormer(remote hello) error {
	if remote.Purpose == forProbe {
		return nil
	}
	return &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("the cluster was recovered without node %s at %q", remote.Node, remote.Addr),
		Hint: "erase that node's data directory and join again"}
}

// checkSuperseded takes the result of a handshake that this node dialed, and finds out whether the cluster was
// recovered without this node. If the other node claims so, OnSuperseded is called only after a handshake has
// authenticated the claim. It returns the handshake's final error.
func (o *Options) checkSuperseded(ctx context.Context, addr string, p purpose, remote hello, err error) error {
	switch {
	case !slices.Contains(remote.Supersedes, o.Cluster) || o.OnSuperseded == nil:
	case err == nil:
		o.OnSuperseded(remote.Node)
		return &protocol.Error{Code: protocol.Fenced, Detail: "the cluster was recovered without this node"}
	case p != forProbe:
		_, _, _ = o.connect(ctx, addr, forProbe, 0) // it fails in any case, and calls OnSuperseded if the claim is true
	}
	return err
}

// Claimed returns the ids that the node at addr claims. It sends only HELLO, so it needs no secret, and the answer is
// not authenticated.
func Claimed(ctx context.Context, o Options, addr string) (cluster uint64, node meta.NodeID, err error) {
	o.complete()
	var remote hello
	err = o.negotiate(func(encrypt bool) error {
		nc, err := o.Dial(ctx, addr)
		if err != nil {
			return err
		}
		if encrypt {
			nc = tls.Client(nc, o.TLS)
		}
		defer hangUp(nc)
		defer context.AfterFunc(ctx, func() { hangUp(nc) })()
		reply, err := exchange(nc, nodeop.Hello, o.hello(nc, forProbe, 0), maxHandshake)
		if err == nil {
			remote, err = parseReply(reply)
		}
		return err
	})
	return remote.Cluster, remote.Node, err
}
