// Package cluster makes a broker a member of a cluster. It connects the other packages:
//
//	peer        connections, authentication, failure detection
//	replica     one Raft group per partition, and one for the metadata
//	meta        the metadata state machine
//	clusterapi  the broker: told which topics exist and which partitions to serve
//	forward     the server: told which node leads what
//
// A Node orders metadata changes through the metadata leader, applies them to its broker and its replicas, and keeps
// the table of leaders, which nodes announce to each other. See docs/contributing/replication.md.
package cluster
