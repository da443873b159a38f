// Package cluster makes a broker a member of a cluster. It connects the other packages:
//
//	peer        connections, authentication, failure detection
//	replica     one Raft group per partition, and one for the metadata
//	meta        the metadata state machine
//	clusterapi  the broker: told which topics exist and which partitions to serve
//	forward     the server: told which node leads what
//
// A Node orders metadata changes through the metadata leader, applies them to its broker and its replicas, and keeps
// the table of leaders, which nodes announce to each other.
//
// # Metadata
//
// The leader places replicas before it appends a command, so a later version can place differently without changing
// what old commands mean. A node that cannot apply a committed command stops, because skipping it would make the nodes
// differ. A node passes the resulting topic to its broker, and not the command, so a replay, a snapshot and a retry are
// the same operation.
//
// Each node stores the metadata level in a file. A command would give all nodes the same answer, but an older node
// stops at an unknown command, so the upgrade alone would rule out going back.
//
// # Moving replicas
//
// The metadata has the replicas that a partition should have, and its Raft group has the actual ones. Neither log can
// change the other atomically, so the old replica keeps its log and its vote until the leader reports the new members.
// That makes a move safe to cancel. One command plans the whole removal of a node, so a crash cannot leave it half
// planned.
//
// Balancing evens out counts, and stores no plan. Every step lowers a sum of squared counts, so balancing ends and
// never undoes itself. Traffic is not weighed, because it changes constantly. Bytes matter only on a disk that fills,
// because evening them out would copy data whenever a log grows. The metadata leader checks the room for every move, so
// that two moves cannot count on the same free space.
//
// # Failures
//
// A degraded node hands over its leaderships but is not banned, because it may have the only complete log. Damaged
// replicas wait without a limit for a voter that is down, which may have the only sound copy of an acknowledged
// message.
//
// A directory that was restored from an older copy is consistent, so only other nodes can witness that rollback. The
// check misses it if all witnesses are down. If a node waited for them, a cluster of three could not restart one node
// while another is down.
//
// Replicas pull archives from each other apart from Raft, because an archive in the snapshot would keep a new replica
// from voting for hours.
package cluster
