// Command featureclient is built with the packages of release 0.2.0. It uses each feature that the release added, and
// prints what it saw. It can run twice on one broker; ROUND, 1 or 2, is part of every value.
//
//	featureclient ADDRESS ADMIN_PASSWORD ROUND
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

var (
	ctx   = context.Background()
	round = os.Args[3]
)

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func message(topic string, partition uint32, value string) client.Message {
	return client.Message{Topic: topic, Partition: client.Partition(partition), Value: []byte(value + "-" + round)}
}

func main() {
	c := must(client.Open(ctx, os.Args[1], client.User("admin", os.Args[2])))
	p := must(c.NewProducer())
	ids(c, p)
	transactions(c, p)
	schedule(c)
	backlog(c, p)
	compress(c, p)
	redrive(c, p)
	check(p.Close(ctx))
	check(c.Close())
}

func ids(c *client.Client, p *client.Producer) {
	must(c.EnsureTopic(ctx, "payments", client.TopicPartitions(2), client.TopicIDWindow(24*time.Hour)))
	m := message("payments", 1, "paid")
	m.ID = "payment-" + round
	fmt.Println("duplicate", must(p.Send(ctx, m)).Duplicate, must(p.Send(ctx, m)).Duplicate)
}

// next settles the next message of a queue.
func next(q *client.Queue, settle func(*client.Delivery) error) {
	for d, err := range q.Deliveries(ctx) {
		check(err)
		fmt.Printf("received %s\n", d.Value)
		check(settle(d))
		return
	}
}

func transactions(c *client.Client, p *client.Producer) {
	must(c.EnsureTopic(ctx, "inbox"))
	must(c.EnsureTopic(ctx, "ledger", client.TopicPartitions(3)))
	clerks := must(c.Queue("inbox", "clerks"))
	must(clerks.Ensure(ctx))
	check(p.SendAtomic(ctx, message("inbox", 0, "atomic"), message("ledger", 0, "atomic")))
	next(clerks, func(d *client.Delivery) error { return d.AckAndSendAtomic(ctx, p, message("ledger", 1, "acked")) })
	for batch, err := range must(c.JoinGroup("pipeline", []string{"payments"}, client.InitialPosition(protocol.Start))).Batches(ctx) {
		check(err)
		for r := range batch.Records() {
			fmt.Printf("group read %s\n", r.Value)
		}
		check(batch.CommitAndSend(ctx, p, message("ledger", 2, "committed")))
		break
	}
}

// schedule adds a recurring schedule, and pauses that of round 1.
func schedule(c *client.Client) {
	must(c.EnsureTopic(ctx, "reports"))
	name := "weekly-" + round
	must(c.PutCron(ctx, client.Cron{Topic: "reports", Name: name, Expression: "0 9 * * MON", Zone: "Europe/Berlin", Value: []byte(name)}))
	fmt.Println("schedule paused", must(c.PauseCron(ctx, "reports", "weekly-1")).Paused)
}

// backlog takes one of two places in a topic whose queue is paused.
func backlog(c *client.Client, p *client.Producer) {
	must(c.EnsureTopic(ctx, "bounded", client.TopicMaxBacklog(2)))
	must(must(c.Queue("bounded", "slow")).Ensure(ctx))
	check(c.PauseSubscription(ctx, "bounded", "slow"))
	must(p.Send(ctx, message("bounded", 0, "waiting")))
}

func compress(c *client.Client, p *client.Producer) {
	must(c.EnsureTopic(ctx, "logs", client.TopicCompress(true)))
	m := client.Message{Topic: "logs", Value: []byte(round + "-" + strings.Repeat("0", 5000))}
	at := must(p.Send(ctx, m)).Offset
	for r, err := range c.Read(ctx, "logs", client.From(protocol.At(at)), client.MaxRecords(1)) {
		check(err)
		fmt.Println("decompressed", len(r.Value))
	}
}

// redrive has the queue senders fail a message, and returns it to that queue alone.
func redrive(c *client.Client, p *client.Producer) {
	must(c.EnsureTopic(ctx, "mail"))
	senders := must(c.Queue("mail", "senders"))
	must(senders.Ensure(ctx))
	must(must(c.Queue("mail", "auditors")).Ensure(ctx))
	must(p.Send(ctx, message("mail", 0, "letter")))
	next(senders, func(d *client.Delivery) error { return d.Dead(ctx, "bounced") })
	for moved := uint64(0); moved == 0; time.Sleep(10 * time.Millisecond) { // the letter is written in the background
		stats, err := c.Redrive(ctx, "mail.dlq", client.RedriveOptions{OnlyFailed: true})
		// The broker creates the topic first, and then its subscription.
		if !errors.Is(err, protocol.UnknownTopic) && !errors.Is(err, protocol.UnknownSubscription) {
			check(err)
		}
		moved = stats.Redriven
	}
	next(senders, func(d *client.Delivery) error { return d.Ack(ctx) })
}
