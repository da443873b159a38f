// Package meta is the metadata state machine of a cluster: its nodes, its topics with their replicas and
// subscriptions, and its table of users and rules.
//
// The metadata group orders Commands, and every node applies them to its own State. The proposer resolves ids,
// times, defaults and placement; Apply only validates, so every node computes the same State. The package has
// no clock, no lock and no I/O.
package meta
