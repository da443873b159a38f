// Package client is the Go client for millrace brokers and clusters.
//
//	c, err := client.Open(ctx, "127.0.0.1:7654")
//	p, err := c.NewProducer()
//	ack, err := p.Send(ctx, client.Message{Topic: "orders", Key: key, Value: value})
//
// There are three ways to consume a topic. [Client.Read] reads it from any position and stores no
// progress:
//
//	for rec, err := range c.Read(ctx, "orders", client.Until(protocol.End)) { … }
//
// A [Group] shares its partitions among members and commits their offsets:
//
//	g, err := c.JoinGroup("audit", []string{"orders"})
//	err = g.Work(ctx, func(ctx context.Context, records []*client.Record) error { … })
//
// A [Queue] leases single messages to workers, with retries and dead letters:
//
//	q, err := c.Queue("orders", "billing")
//	err = q.Work(ctx, 8, func(ctx context.Context, d *client.Delivery) error { … })
//
// A [Table] keeps the latest value of each key in memory. A [Codec] publishes and handles values of a Go type.
//
// [Client.EnsureTopic] and [Queue.Ensure] create or update topics and queues at startup.
//
// [Producer.SendAtomic] publishes several messages in one transaction. [Client.NewTransactionalProducer] is for larger
// transactions, and for those with input from several partitions.
//
// # Delivery guarantees
//
// Producers are idempotent: a batch that is sent again after a lost connection is stored once
// (Ack.Duplicate). Only a message that was sent and not acknowledged within DeliveryTimeout ends in
// protocol.UnknownOutcome. [ProducerName] lets a new producer fence its predecessors, and [Unnumbered] and
// [NoRetry] turn idempotence off.
//
// Groups deliver at least once. Records are committed after they have been processed, and a partition's
// next owner continues from there. In a rebalance only the partitions that move pause, and a former
// owner's commits fail with [ErrFenced].
//
// Queues deliver at least once. A message is leased to one consumer until it is settled, and [AutoExtend]
// renews the lease meanwhile. After a lost lease or an ack of unknown outcome, it may be delivered again.
// When a consumer stops, its unstarted messages are released without using an attempt.
//
// # Connections
//
// A Client has one connection for producers and requests. Each running Read, Frames, Deliveries, Work or
// Batches has its own, so that a slow loop delays no acknowledgement. Lost connections are re-established
// with jittered exponential backoff: producers reopen their partitions, readers continue after their last
// record, and queue consumers keep their leases. A connection that is silent for 2.5 ping intervals counts
// as lost. When the broker drains, requests in flight are still answered.
//
// The package runs three goroutines per connection, one per Client and Table, two per Producer, one per running
// Deliveries, Work or Batches, and the workers of Work. Close and the end of a loop wait for them.
//
// # Batching
//
// Batching needs no configuration. A message for an idle partition is sent immediately. While a batch is
// in flight, further messages accumulate until its response arrives or they reach 64 KiB. [Linger],
// [BatchBytes], [BatchRecords] and [MaxInFlight] change that. A burst of Async that ends in Flush usually
// takes one socket write and one round trip, for all of its partitions.
//
// If a long round trip or a slow flush holds messages back, requests grow to at most 4 MiB for each partition,
// until most of the buffer is in flight. Raise [MaxBuffered] to move more than about 6 MiB in each round trip.
//
// Queue settlements are sent immediately while fewer than two requests are outstanding, and are batched
// otherwise.
//
// # Memory ownership
//
// Send, Async and Batch.Add copy their arguments. AsyncBatch takes the batch's memory and replaces it. A
// *Record from Read or a group's batch, and a frame from Frames, is valid until the next iteration; use
// Clone to keep a record. A *Delivery owns its bytes.
//
// # Errors
//
// Errors from the broker are *protocol.Error, with the actual value, the limit and the setting where those
// apply. errors.Is matches them by protocol.Code. A [*DeliveryError] reports whether an unacknowledged
// message was certainly not sent or has an unknown outcome. No message is dropped silently: failures
// without a callback are counted in the [*UndeliveredError] of the next Flush or Close.
package client
