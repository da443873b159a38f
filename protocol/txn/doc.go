// Package txn defines the request, the records and the messages between nodes of transactions. Package txnstate has
// the state machines.
//
// A transaction is one TXN record in its source partition. The record holds the acks or the group offset, and an output
// of message frames for each target partition. Once it is committed, the transaction is decided. The source's leader
// then relays each output to its target until the target has committed it:
//
//	source   TXN ──────────────────────────────▶ TXN_DONE      RelayQueue: outputs that may not have arrived
//	target        TXN_RELAY, message frames ───┘               Marks: how far each source has got
//
// Each transaction has a serial that rises within its source. Outputs reach a target in that order, so a target needs
// one mark per source to skip what it already has.
//
// The package also defines the requests of transactional producers, and those that list, describe and force the end of
// their transactions. The key of each is the transactional ID. Package txncoord has the state machine that answers them.
package txn

import "time"

const (
	// MaxBytes bounds an encoded Request.
	MaxBytes = 4 << 20
	// MaxFlowBytes bounds one that has a Flow.
	MaxFlowBytes = 12 << 20
	// MaxTargets bounds the target partitions of a transaction.
	MaxTargets = 1024
	// MaxAcks bounds the ranges of messages that a transaction acks.
	MaxAcks = 1000
	// MaxRetry is how long a client may repeat a request. The source remembers it for twice as long.
	MaxRetry = 5 * time.Minute
)
