// Package partition is the state machine of one partition: queues, delayed messages, committed offsets and
// idempotent producers, with their checkpoints, retention and compaction. The log is the only source of truth.
// Every change goes through package appender, and state.replay rebuilds the same state from the records.
//
// A Runtime passes in the clock, logger and metrics, a Topic the settings and the dead-letter target, and a
// clusterapi.Writer the way into the log. "Committed" means durable on a standalone broker, and durable on a majority of
// replicas in a cluster.
//
// # Parts
//
// This package has the publish path (publish.go), the queues with their consumers, and replay. Every other feature is a
// subpackage that New composes, and that cannot import this one. It reads through package partlog, appends through
// package appender, and declares the rest of its needs as an interface, Host. The file of the same name here implements
// that. A feature's data is a field of state, which only the functions of lock.go return.
//
// Core holds the parts, and callers use them directly, as in p.Groups().Commit; broker.Partition embeds it. Runtime is
// what the partitions of a broker share.
//
// Every Host uses the same names for the ways to lock the state. After an error the lock is not held.
//
//   - Lock always succeeds, even if the last rebuild has failed. TryLock calls a function instead of blocking.
//   - Open first retries a failed rebuild. OpenAvailable also fails if the partition is closed, or led by another node.
//   - OpenForChange and OpenAvailableForChange also fail while appends do. They are for callers that change the state before
//     they append its record.
//
// # Queues
//
// A request reaches a queue through openQueue (entrance.go), which waits for its backfill and its filter as far as the
// request needs. The stages of a lease are in lease.go, and those of a settlement in settle.go. Consumers that share
// their credit among partitions use the same stages, and pool.go adds what they report.
//
// # Terms
//
// A run is a set of frames published together. A lane is a priority. A ticket is the ID of a delayed batch. A
// generation is the ID of a subscription. A dying message is waiting for its dead letter. A marked frame has a lane,
// an expiry or a ticket, so replay must read it. A suspect is a job whose lease was lost, so that it may have killed
// its worker. A backfill reads the priorities of the messages that are older than their queue.
//
// # Lock order
//
// A goroutine takes locks in this order, and may skip any:
//
//  1. retention.Service.turn, or Compactor.turn, or Timer.turn, or cron.Publisher.turn
//  2. letters.Mover.turn
//  3. the broker's locks: originWatch.mu, Broker.admin, subscriptions.mu
//  4. checkpoint.Saver.saving, or letters.Receiver.turn
//  5. Core.state
//  6. producers.Table.Lock
//  7. Commits.mu
//  8. the Writer's lock, then the log's locks; or the lock of Commits.passed
//  9. leaves: wait lists and pools, Scheduler.mu, the offset table, CompactionRuns.mu, Compactor.mu, firedFrames.mu,
//     Tracker.mu, the broker's topicTable.mu, and the locks behind cron.Owners
//
// Locks 1 to 4 may be held while waiting for a commit. Locks 5 to 7 are held across an append, but never across a
// wait for a commit or a socket, and never for two partitions at once. Wake functions must not block.
//
// # Group commit
//
// An append returns once its frames are written, and its caller parks a waiter at the last index. The log flushes
// everything written so far with one fsync and wakes the waiters that it covers, so appends that arrive during a
// flush share the next one.
//
// # Lease hand-over
//
// Lease picks messages in the queue's state machine and appends a LEASE record under the state's lock; Settle does the same
// with a SETTLE record. Consumers that find nothing join a waiting list. Only the queue's notifier waits for the log, and
// new messages wake only the first consumer, which takes its share and wakes the next if more is ready. When a
// connection ends, its leases last for LeaveGrace, and a consumer that reconnects with the same number resumes them.
// Lease ids include the term, so they do not repeat even if a failover loses a LEASE record.
//
// # Recovery
//
// Opening a partition and taking over its leadership are the same operation: load the newest readable checkpoint and
// replay the control records and marked frames after it. Two checkpoints are kept, and retention and compaction
// leave the records after the older one alone. Queues change before their record is appended, so a failed append
// also triggers this rebuild. A leader that steps down discards its Core, because the new leader may truncate
// records that the state already includes. Large state is in chunks that consecutive checkpoints share; see
// package checkpoint.
//
// # Design
//
// Records name their queue by a generation that is never reused, so a lease of a deleted queue cannot be confused with
// one of its successor.
//
// Expiry is evaluated when a message is about to be used or counted, because a timer for each message would cost memory
// for the whole backlog.
//
// No worker holds a suspect on its last attempt together with another suspect. Separating much earlier attempts would
// slow the recovery from a rolling restart, and emptying the worker first would idle it behind one long job.
//
// The partitions of a queue share max_in_flight without a coordinator: one that needs slots claims them, and then
// counts the others'. Leases outlast a change of leader, so a coordinator would have to ask every partition after each
// failover.
//
// A rewind waits for running jobs. If it revoked their leases, the handlers would continue beside the replay, and an
// ordered key could run twice at once. It skips the finished steps of flows, because the replayed first job returns
// them again.
//
// A pause is a reserved entry in a queue's settings that clients never see, because those that send settings back would
// undo or repeat it.
package partition
