// Package queue is the state machine of one subscription in one partition: which messages are ready, leased, waiting
// for a retry or settled, and which consumer may lease them.
//
// It has no clock, lock, goroutine or I/O. The caller holds a lock, passes the time, and appends the machine's
// decisions to the log. Replaying those records over a snapshot restores the same state.
//
//	 start        floor                                        end
//	   │ settled    │ leased · retrying · returned · settled · fresh │
//	   ▼            ▼                                            ▼
//	───┴────────────┴────────────────────────────────────────────┴──▶ offsets
//
// A message is fresh until it is first leased, and returned when it is ready again after that. A dying message has
// failed for good, but its dead letter is not yet durable; it is counted as retrying.
//
// Memory is used per range or per bit, not per message. Everything below the floor is settled and takes none. The fresh
// messages of a lane (a priority) are those after its cursor. Settled and returned messages above the floor are bits in
// chunks of 4,096 offsets. A lease, a retry delay or a pending dead letter is one object, a leasedRange, for a range of
// messages. Lanes take at most three bits per offset, and the messages that wait for a key are ranges.
//
// A message leaves a queue only through exit, which takes a Cause.
//
// At all times accepted = ready + leased + retrying + acked + dead + expired, and each of these is a counter.
//
// A limit for each key is not fair by itself, because low offsets take every freed slot. A queue with rules for keys
// therefore keeps a wait list for each key and priority. The lists are not logged, and a new leader reads the keys
// again.
//
// A key that waits for its rate changes no job. Delaying its jobs would cost a write for each, and lose their order and
// priority. Without memory for another key, that key waits, because evicting keys would make low rates inexact just
// when there are many. There are no rates for named keys and no weights: they would need stored state for each key, and
// a queue for each tier does the same.
//
// Large queues share retry timers, because one timer for each job would reach the limit during an outage and stop
// delivery. Delays are rounded up, since ending them early would use up attempts.
//
// An ordered queue without a limit on attempts ignores a job's own limit, because a dead letter would leave a gap in
// its key's events. Other queues obey it, or they would repeat a payment that was allowed one attempt.
package queue
