// Command flowclient is built with the packages of release 0.6.0 or a later one. It leaves work unfinished, which
// unfinished_test.go checks and completes. ROUND is the end of every name, so it can run many times on one broker.
//
//	flowclient ADDRESS ADMIN_PASSWORD ROUND
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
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

// The client is not closed, because transactions must stay open.
func main() {
	c := must(client.Open(ctx, os.Args[1], client.User("admin", os.Args[2])))
	transactions(c)
	flows(c)
	schedules(c)
}

// transactions each send their name to both partitions of a topic.
func transactions(c *client.Client) {
	topic := named("transfers")
	must(c.EnsureTopic(ctx, topic, client.TopicPartitions(2)))
	must(must(c.Queue(topic, "q")).Ensure(ctx))
	begin := func(name string) *client.Transaction {
		p := must(c.NewTransactionalProducer(ctx, named(name), client.TransactionTimeout(time.Hour)))
		tx := must(p.Begin(ctx))
		for partition := range uint32(2) {
			must(tx.Send(ctx, client.Message{Topic: topic, Partition: client.Partition(partition), Value: []byte(name)}))
		}
		return tx
	}
	check(begin("aborted").Abort(ctx))
	check(begin("committed").Commit(ctx))
	begin("open")
	begin("abandoned")
	check(begin("behind").Commit(ctx))
}

func step(value string) client.Message { return client.Message{Value: []byte(value)} }

// flows leaves a cancelled batch, and a chain that ends in an open batch. Of its parts, one has a large result, one is
// dead, and one has an open batch of its own.
func flows(c *client.Client) {
	topic := named("albums")
	must(c.EnsureTopic(ctx, topic))
	q := must(c.Queue(topic, "q"))
	must(q.Ensure(ctx))
	p := must(c.NewProducer())

	unwanted := must(p.Send(ctx, client.Message{Topic: topic, Value: []byte("unwanted")}))
	workUntil(q, "unwanted")
	must(q.Cancel(ctx, unwanted.Job()))

	album := must(p.Send(ctx, client.Message{Topic: topic, Value: []byte("album")}))
	workUntil(q, "nested")
	for must(q.Status(ctx, album.Job().Follow())).Progress != "2 of 3 parts" { // the dead letter is written in the background
		time.Sleep(10 * time.Millisecond)
	}
	check(p.Close(ctx))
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

func handle(d *client.Delivery) error {
	switch string(d.Value) {
	case "unwanted":
		return d.Batch(ctx, []client.Message{step("unwanted part")}, step("unwanted callback"))
	case "album":
		return d.Then(ctx, step("split"))
	case "split":
		return d.Batch(ctx, []client.Message{step("large"), step("broken"), step("nested")}, step("callback"))
	case "large":
		return d.AckWithResult(ctx, strings.Repeat("r", client.MaxResultBytes))
	case "broken":
		return d.Dead(ctx, "unreadable")
	case "nested":
		return d.Batch(ctx, []client.Message{step("inner part")}, step("inner callback"))
	}
	return fmt.Errorf("unexpected job %q", d.Value)
}

// schedules stores enough for a chunk in the next checkpoint.
func schedules(c *client.Client) {
	topic := named("reports")
	must(c.EnsureTopic(ctx, topic))
	for n := range 20 {
		must(c.PutCron(ctx, client.Cron{Topic: topic, Name: fmt.Sprintf("%02d", n), Expression: "0 9 29 2 *", Value: fmt.Appendf(nil, "%016000d", n)}))
	}
}
