// Package kafka serves Kafka's protocol for a broker. It stores nothing. Each client connection has its own
// connection to the broker, on which the client logs in as its own user, and ends when that one does. Inside a node, a
// publish loop serves that connection while it carries only small batches. At a separate gateway, such
// producers share connections instead (see pooling.go).
//
// An API is a row in api.go and a method of conn. Requests of a connection start and are answered in order.
//
// # Gateways
//
// Every gateway serves every partition, so their views need not agree. A client is redirected to its leader's gateway
// late and only once: an error during an election would add the client's backoff to the failover, and a repeated one
// would stop a client whose metadata comes from another gateway. A group's coordinator is chosen by a hash of its name,
// because each change of gateway costs a rebalance.
//
// A client stays connected when its node stops, because librdkafka takes every broker for down if all gateways close at
// once. A failed Produce still ends the connection, so that later batches do not overtake it.
//
// # Producing
//
// A quota or a change of leader is a pause and not an error, because several clients hardly retry. A batch is one run,
// because a Produce response cannot express a batch that is stored in part.
//
// A producer that a partition has forgotten resumes at its next sequence, unless its batch may be a retry. librdkafka
// and aiokafka do not recover from UNKNOWN_PRODUCER_ID.
//
// The size limit counts a converted batch as it was sent, because LZ4 cannot shrink some text that gzip and zstd halve.
//
// # Consuming
//
// Fetch reads ahead, and drops what has no room, because its connection also carries heartbeats and must not wait. A
// consumer gets only the codecs that it is known to have, because several clients read only gzip without an extra
// package. Large batches of a node in this process are read ahead only by their position (see fetch_stored.go).
//
// The table of group members is only a cache. A member's generation is a checksum of its partitions and their epochs,
// so any gateway can verify it. Every temporary failure is NOT_COORDINATOR, which clients retry for every group
// request. The assignors range and roundrobin give exactly Kafka's result, because programs depend on it.
//
// A list of groups fails if a leader does not answer, because Kafka's tools take a missing group for one that does not
// exist.
//
// Streams groups (KIP-1071) are not offered, because the broker has no counterpart to their topologies.
//
// # Share groups
//
// A release is a nack, because a native release refunds the attempt, and a failing message would loop. Nothing is
// leased ahead of a request, because a prefetched record would use up its lock. A label marks the queues of share
// groups, or a script that deletes empty groups would delete native queues.
//
// # Configs
//
// The text of a topic's config is stored in a label, because Terraform compares what it set with what it reads, and
// settings round values. A label counts only while it matches the setting, so a change through another interface shows.
package kafka
