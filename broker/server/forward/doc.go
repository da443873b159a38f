// Package forward lets any node of a cluster serve any client, by passing work to the node that leads the partition.
//
// Work travels in two ways:
//
//   - What depends on a connection (handles, runs, subscriptions, group membership) is forwarded by a Session. It opens
//     one link to each leader that its client needs, and the leader serves that link like any client's connection.
//     The forwarding node chooses the handle numbers, so frames pass in both directions unchanged.
//   - A request that names a topic or a group is executed by the Router: it asks each leader involved with one
//     node-to-node call and merges the replies.
//
// A leader never forwards again. It answers NOT_LEADER, and the forwarding node looks for the new leader for up to
// Patience before it answers NO_QUORUM.
//
// When a link with open handles breaks or stalls, the outcome of its unanswered runs is unknown. The Session then closes the
// client's connection, which clients treat like a restart of the broker.
//
// Clients do not share links, because one slow reader would then stall the others.
package forward
