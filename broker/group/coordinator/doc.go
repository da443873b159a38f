// Package coordinator assigns partitions to the members of consumer groups. It runs a state machine of package group
// for each group that has members, appends its OWNER records, and notifies the members.
//
// Offsets and owners are stored in the partitions' logs. A coordinator is built from them and can be discarded at any
// time.
//
// A Kafka group whose members bring a custom assignor runs the state machine of package classic instead. Its members
// and generation are stored as a roster.
//
// In a cluster the metadata leader runs all coordinators and calls the partitions' leaders, never under a coordinator's
// lock. Owner epochs fence the records of a former metadata leader.
//
// A new metadata leader rebuilds a group when its first member joins. A scan at takeover would run while the failed
// node's partitions have no leader either.
package coordinator
