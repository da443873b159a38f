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
// Producers are idempotent: a batch that is sent again after a lost connection is stored once. Only a message that was
// sent and not acknowledged within DeliveryTimeout ends in protocol.UnknownOutcome. Groups and queues deliver at least
// once.
//
// Batching and reconnecting need no configuration. The page docs/reference/go.md explains both, and lists the errors of
// administrative calls. It and the other pages that these comments name are at https://github.com/millrace-mq/millrace.
//
// # Memory ownership
//
// Send, Async and Batch.Add copy their arguments. AsyncBatch takes the batch's memory and replaces it. A *Record from
// Read or a group's batch is valid until the next iteration; use Clone to keep a record. A *Delivery owns its bytes.
//
// # Errors
//
// Errors from the broker are *protocol.Error, with the actual value, the limit and the setting where those
// apply. errors.Is matches them by protocol.Code. A [*DeliveryError] reports whether an unacknowledged
// message was certainly not sent or has an unknown outcome. No message is dropped silently: failures
// without a callback are counted in the [*UndeliveredError] of the next Flush or Close.
package client
