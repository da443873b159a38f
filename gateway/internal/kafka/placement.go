package kafka

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// This file sends clients to the gateway in the process of a partition's leader.

// redirectInterval is the time between two checks of where a connection's partition is led.
const redirectInterval = 5 * time.Second

var errRedirected = refuse(kerr.NotLeaderForPartition, "the partition's leader has its own gateway; refresh the metadata")

// routesFor returns the leaders of a topic. They are empty if they are unknown, or make no difference to the choice
// among the gateways.
func (c *conn) routesFor(ctx context.Context, up nodes, topic string) adminwire.Routes {
	// Leaders matter only if some gateway runs in the process of a node, and can so be next to a leader.
	inNode := func(n node) bool { return n.member != 0 }
	if len(up) == 1 || !c.broker.clustered() || !slices.ContainsFunc(up, inNode) {
		return adminwire.Routes{}
	}
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	return c.broker.routes(ctx, topic)
}

// inLeader returns the gateway in the process of a partition's leader.
func (up nodes) inLeader(routes *adminwire.Routes, partition int32) (_ node, found bool) {
	leader := routes.Leader(uint32(partition))
	i := slices.IndexFunc(up, func(n node) bool { return n.member == leader })
	if i < 0 || !nodeUp(routes, leader) {
		return node{}, false
	}
	return up[i], true
}

// redirect decides when to tell a client that another gateway should serve a partition. It waits for two checks in a
// row with the same result, so that elections have ended and all gateways name the new leader. A client that stays
// anyway is not told again.
type redirect struct {
	checked time.Time
	to      int32 // the ID of the other gateway; 0 = there is none
	checks  int   // in a row that have found it

	refusing producerEpoch // its batch was refused, and has not been sent again on this connection; zero = none
}

// observe records one check of which other gateway should serve the partition: to is its ID, or 0 for none. It reports
// true only at the second check in a row with the same gateway, so the client is redirected once, and not in the middle
// of an election.
func (r *redirect) observe(now time.Time, to int32) bool {
	if to != r.to {
		*r = redirect{to: to}
	}
	r.checked = now
	r.checks++
	return to != 0 && r.checks == 2
}

// redirects reports whether the client should be sent to another gateway for a partition, because that gateway runs in
// the process of the partition's leader and saves a network hop. It checks at most once in redirectInterval, and r
// holds the earlier results.
func (c *conn) redirects(ctx context.Context, r *redirect, name partitionName) bool {
	if len(c.server.gateways.all()) < 2 || time.Since(r.checked) < redirectInterval {
		return false
	}
	up, self := c.nodes()
	routes := c.routesFor(ctx, up, name.topic)
	var to int32
	if best, found := up.inLeader(&routes, name.partition); found && best != self {
		to = best.id
	}
	return r.observe(time.Now(), to)
}

// redirectsBatch reports whether to refuse the batch of an idempotent producer in order to send the client to the
// gateway of the partition's leader. The batches already in flight behind a refused one are refused too, since they
// would be out of sequence. That ends when the client retries its oldest batch here, or continues under another
// producer ID or epoch than from.
func (c *conn) redirectsBatch(ctx context.Context, b *batch, from producerEpoch) bool {
	r := &b.writer.redirect
	if b.oldest {
		r.refusing = producerEpoch{}
	} else if c.redirects(ctx, r, b.name) {
		r.refusing = from
	}
	return r.refusing == from
}

// followsLeaders reports whether this gateway runs inside a node and has peers, so that clients move to it when its
// node becomes a partition's leader. Java's producer does not wait for the batches that it has sent to the previous
// gateway, so its next batches can overtake them.
func (s *Server) followsLeaders() bool { return s.config.Node != 0 && len(s.gateways.all()) > 1 }

// redirectCursors ends the subscriptions of the partitions whose leader has a gateway of its own. The Fetch reports
// errRedirected for them, so that the client refreshes its metadata and moves there.
func (c *conn) redirectCursors(ctx context.Context, cursors []*cursor) {
	for _, cur := range cursors {
		if cur.sub != nil && c.redirects(ctx, &cur.redirect, cur.name) {
			c.consumer.stop(cur)
			cur.err = errRedirected
		}
	}
}
