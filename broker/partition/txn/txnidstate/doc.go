// Package txnidstate is the state machine of a transaction coordinator: the transactional IDs of one partition of
// txn.Topic, with their producers and open transactions. It has no clock, lock or I/O.
//
// A request is first planned, which changes nothing and returns a Change. The owner appends the Change as one TXN
// record, whose input is the ID's new Entry and whose outputs are BEGIN or END records, and then applies it. Replay
// applies the same records.
//
//	          TXN_ADD           TXN_END, TXN_INIT, TXN_FORCE or the deadline
//	Empty ─────────────▶ Open ─────────────────────────────────────────────▶ Committed or Aborted
//	                      ▲                    TXN_ADD                               │
//	                      └──────────────────────────────────────────────────────────┘
//
// There is no state between the decision and the arrival of its END records. The relay delivers the records of one
// coordinator to a partition once and in order, so the next transaction can begin at once.
//
// A transaction waits for three commits in sequence: the record that adds a partition, its messages, and the decision.
// BEGIN is only appended, because the commit of the messages that follow it in the same log covers it. If a failover
// loses it, the partition refuses the messages, and the producer adds the partition again.
package txnidstate
