// Command filterclient is built with the packages of release 0.7.0 or a later one. It leaves filtered queues with
// unexamined messages and dead steps, which filtered_test.go checks and completes. ROUND is the end of every name, so it
// can run many times on one broker.
//
//	filterclient ADDRESS ADMIN_PASSWORD ROUND
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

var ctx = context.Background()

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func named(prefix string) string { return prefix + "-" + os.Args[3] }

// The client is not closed, because a transaction must stay open.
func main() {
	c := must(client.Open(ctx, os.Args[1], client.User("admin", os.Args[2])))
	p := must(c.NewProducer())
	filters(c, p)
	deadSteps(c, p)
	check(p.Close(ctx))
}

// event returns a message whose header type is the first word of its value.
func event(topic, value string) client.Message {
	kind, _, _ := strings.Cut(value, " ")
	return client.Message{Topic: topic, Value: []byte(value), Headers: []client.Header{{Name: "type", Value: []byte(kind)}}}
}

// ensure creates or changes a queue.
func ensure(c *client.Client, topic, name string, options ...client.QueueOption) *client.Queue {
	q := must(c.Queue(topic, name, options...))
	must(q.Ensure(ctx))
	return q
}

// filters leaves a queue whose filter has changed, and one whose filter was removed. The last four messages are in or
// behind an open transaction, so no filter has examined them.
func filters(c *client.Client, p *client.Producer) {
	topic := named("payments")
	must(c.EnsureTopic(ctx, topic))
	publish := func(number string) {
		must(p.Send(ctx, event(topic, "paid "+number)))
		must(p.Send(ctx, event(topic, "refund.full "+number)))
		for _, name := range []string{"changed", "removed"} {
			must(c.DescribeSubscription(ctx, topic, name)) // makes the filter record its decisions
		}
	}
	ensure(c, topic, "changed", client.Match("type=paid"))
	ensure(c, topic, "removed", client.Match("type=paid"))
	publish("1")
	ensure(c, topic, "changed", client.Match("type=void,refund.*"))
	ensure(c, topic, "removed", client.Match(protocol.NoFilter))
	publish("2")

	cashier := must(c.NewTransactionalProducer(ctx, named("cashier"), client.TransactionTimeout(time.Hour)))
	tx := must(cashier.Begin(ctx))
	must(tx.Send(ctx, event(topic, "paid 3")))
	must(tx.Send(ctx, event(topic, "refund.full 3")))
	publish("4")
}

// deadSteps leaves three flows: a cancelled batch with a dead part, a batch with a dead part and a dead callback, and a
// chain with a delayed step. No step matches the filter of the queue q, and none is meant for the queue audit.
func deadSteps(c *client.Client, p *client.Producer) {
	topic := named("prints")
	must(c.EnsureTopic(ctx, topic))
	q := ensure(c, topic, "q", client.Match("type=order"), client.InheritKey(), client.InheritPriority())
	ensure(c, topic, "audit")
	begin := func(value string) client.Job {
		m := event(topic, value)
		m.Key = []byte("tenant")
		m.Lane = client.High
		return must(p.Send(ctx, m)).Job()
	}

	unwanted := begin("order unwanted")
	workUntil(q, "lost")
	awaitDead(c, topic, 1)
	must(q.Cancel(ctx, unwanted))

	begin("order poster")
	workUntil(q, "frame")
	awaitDead(c, topic, 3)

	begin("order later")
	workUntil(q, "order later")
}

// awaitDead waits for dead letters, which are written in the background.
func awaitDead(c *client.Client, topic string, n uint64) {
	for must(c.DescribeSubscription(ctx, topic, "q")).Counts.Dead < n {
		time.Sleep(10 * time.Millisecond)
	}
}

// workUntil handles jobs up to and including the one with the value last.
func workUntil(q *client.Queue, last string) {
	for d, err := range q.Deliveries(ctx) {
		check(err)
		value := string(d.Value)
		check(handle(d))
		if value == last {
			return
		}
	}
}

func step(value string) client.Message { return client.Message{Value: []byte(value)} }

func handle(d *client.Delivery) error {
	switch string(d.Value) {
	case "order unwanted":
		return d.Batch(ctx, []client.Message{step("lost"), step("unwanted part")}, step("unwanted callback"))
	case "order poster":
		callback := step("frame") // it must run after the dead part, which needs this header from 0.11.0 on
		callback.SetHeader("x-allow-failed-parts", []byte("yes"))
		return d.Batch(ctx, []client.Message{step("printed"), step("smudged")}, callback)
	case "order later":
		return d.Then(ctx, client.Message{Value: []byte("reminder"), Delay: 24 * time.Hour})
	case "printed":
		return d.Ack(ctx)
	case "lost", "smudged", "frame":
		return d.Dead(ctx, "out of ink")
	}
	return fmt.Errorf("unexpected job %q", d.Value)
}
