// Package client is the Go client for millrace brokers and clusters. Share one [Client] in a program. It batches,
// retries and reconnects by itself.
//
//	c, err := client.Open(ctx, "127.0.0.1:7654")
//	defer c.Close()
//
// # Publish
//
// [Producer.Send] returns once the message is stored. Messages with the same key keep their order.
//
//	p, err := c.NewProducer()
//	ack, err := p.Send(ctx, client.Message{Topic: "orders", Key: key, Value: value})
//
// # Read
//
// A [Group] reads a topic in order, shares its partitions among the program's instances, and remembers its position.
// Returning nil commits the records.
//
//	g, err := c.JoinGroup("audit", []string{"orders"})
//	err = g.Work(ctx, func(ctx context.Context, records []*client.Record) error { … })
//
// [Client.Read] reads from any position, and remembers nothing.
//
// # Work
//
// A [Queue] gives each message to one worker, as a job. Returning nil acknowledges the job. After an error it is retried,
// and finally becomes a dead letter.
//
//	q, err := c.Queue("orders", "billing")
//	err = q.Work(ctx, 8, func(ctx context.Context, d *client.Delivery) error { … })
//
// Groups and queues deliver at least once, so a handler may get a message again.
//
// # Errors
//
// Match the broker's errors by their code, as in errors.Is(err, protocol.TooLarge). After protocol.UnknownOutcome, the
// call may have taken effect.
//
// Whole programs are in docs/applications/go.md. That page and the others that these comments name are at
// https://github.com/millrace-mq/millrace.
package client
