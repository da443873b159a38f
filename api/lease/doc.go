// Package lease receives and settles the messages of a queue for workers that keep no connection, such as those that
// use HTTP or SQS.
//
// The partitions of a queue may be on different brokers, so no broker can decide which one serves a worker next. This
// package decides that. It chooses lanes strictly or by weight, and serves partitions in turn. It hands out a message
// on its last attempt alone, so that the message is neither lost with a job that kills its worker nor takes others with it.
//
// # One receive
//
// A worker asks for 10 messages, and is willing to wait 20 seconds:
//
//  1. The protocol's handler, such as httpapi.receive, calls [Receive] with a [Request] and a [Response].
//  2. If enough receives are waiting for this queue already, the new one is parked until it is needed (wait_list.go).
//  3. Receive starts a fetcher, which does the I/O, and its picker, which makes the decisions.
//  4. The picker finds out which partitions have messages. It takes their statuses from the queue's cache
//     (status_cache.go), or has the fetcher subscribe to them and ask (subscribe.go).
//  5. The picker chooses a lane and a partition (picker_turns.go), and the fetcher requests 10 messages there. It passes
//     each message that arrives to Response.Encode. If only 4 arrive, the next partition is asked for 6.
//  6. If no partition has a message, the fetcher waits for a new status and returns to step 5. It waits only while it
//     has no message at all.
//  7. The fetcher unsubscribes, gives the leases the requested length, and releases what it cannot return (finish.go).
//  8. The handler sends the messages, each with a [Receipt]. The worker later passes that to [Settle], on any node.
//
// After an error that may pass, such as a change of leader, Receive starts again at step 2.
//
// # Reasons
//
// Each receive has its own subscriptions, because rights and the worker's name belong to a subscription, and idle ones
// would count as workers. A settle request does not wait for the next job: the worker would learn late whether its acks
// were stored, and would repeat them after more failures.
//
// # Terms
//
//   - A status is a protocol.PoolStatus: how many messages a partition has ready in each lane.
//   - A credit request asks a partition for n messages. It answers with at most that many, and then a status.
//   - A turn is the right of one partition to serve the next request for a lane.
//   - A survey asks some partitions for their status at the start of a receive. A hint is a status from an earlier one.
//   - A probe leases from the partitions of slow leaders, which most receives skip (picker_slow.go).
//   - A suspect is a message on its last attempt whose previous lease was lost. It may have killed its worker.
package lease
