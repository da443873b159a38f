// Command releaseclient is built with the release's packages. It uses a broker as an application does and prints
// what it saw.
//
//	releaseclient ADDRESS ADMIN_PASSWORD
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

const messages, keys = 4000, 40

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

func main() {
	c := must(client.Open(ctx, os.Args[1], client.User("admin", os.Args[2])))
	p := must(c.NewProducer())
	stream(c, p)
	group(c)
	queue(c, p)
	_, unknown := c.DescribeTopic(ctx, "missing")
	_, refused := client.Open(ctx, os.Args[1], client.User("admin", "wrong"))
	fmt.Printf("unknown topic %t, wrong password %t\n", errors.Is(unknown, protocol.UnknownTopic), errors.Is(refused, protocol.Unauthenticated))
	check(p.Close(ctx))
	check(c.Close())
}

func value(n int) string { return strings.Repeat(strconv.Itoa(n)+";", 1+n%100) }

func stream(c *client.Client, p *client.Producer) {
	must(c.CreateTopic(ctx, "orders", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 4}}, false))
	var acknowledged atomic.Int64
	for n := range messages {
		m := client.Message{Topic: "orders", Key: []byte(strconv.Itoa(n % keys)), Value: []byte(value(n)), Headers: []client.Header{{Name: "n", Value: []byte(strconv.Itoa(n))}}}
		check(p.Async(m, func(_ client.Ack, err error) {
			check(err)
			acknowledged.Add(1)
		}))
	}
	check(p.Flush(ctx))
	fmt.Println("acknowledged", acknowledged.Load())

	var seen [keys]int
	intact := 0
	for r, err := range c.Read(ctx, "orders", client.From(protocol.Start), client.Until(protocol.End)) {
		check(err)
		key := must(strconv.Atoi(string(r.Key)))
		n := key + keys*seen[key]
		seen[key]++
		if header, _ := r.Headers.Get("n"); string(header) != strconv.Itoa(n) || string(r.Value) != value(n) {
			log.Panicf("message %d is not the one that was sent: %s", n, r.Value)
		}
		intact++
	}
	fmt.Println("read", intact, "intact, in the order of each key")
}

func group(c *client.Client) {
	read := 0
	for batch, err := range must(c.JoinGroup("billing", []string{"orders"}, client.InitialPosition(protocol.Start))).Batches(ctx) {
		check(err)
		for range batch.Records() {
			read++
		}
		check(batch.Commit(ctx))
		if read >= messages {
			break
		}
	}
	info, lag := must(c.DescribeGroup(ctx, "billing")), uint64(0)
	for _, p := range info.Partitions {
		lag += p.Lag
	}
	fmt.Printf("group read %d, lag %d in %d partitions\n", read, lag, len(info.Partitions))
}

func queue(c *client.Client, p *client.Producer) {
	must(c.CreateTopic(ctx, "jobs", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}}, false))
	send := func(value string, delay time.Duration) {
		must(p.Send(ctx, client.Message{Topic: "jobs", Value: []byte(value), Delay: delay}))
	}
	q := must(c.Queue("jobs", "workers"))
	send("plain", 0)
	fmt.Print("queue:")
	for d, err := range q.Deliveries(ctx) { // each message sends the next one, so the order is fixed
		check(err)
		seen := fmt.Sprintf("%s#%d", d.Value, d.Attempt)
		fmt.Print(" ", seen)
		switch seen {
		case "plain#1":
			check(d.Extend(ctx, time.Minute))
			check(d.AckAndSend(ctx, p, client.Message{Topic: "jobs", Value: []byte("retry")}))
		case "retry#1":
			check(d.NackIn(ctx, time.Millisecond, "once more"))
		case "retry#2":
			check(d.Ack(ctx))
			send("poison", 0)
		case "poison#1":
			check(d.Dead(ctx, "cannot be parsed"))
			send("delayed", 50*time.Millisecond)
		default:
			check(d.Ack(ctx))
		}
		if seen == "delayed#1" {
			break
		}
	}
	letter := ""
	for letter == "" { // the dead-letter topic exists once the first letter is on its way
		for r, err := range c.Read(ctx, "jobs.dlq", client.From(protocol.Start), client.MaxRecords(1)) {
			if !errors.Is(err, protocol.UnknownTopic) {
				check(err)
				letter = string(r.Value)
			}
		}
	}
	counts := must(c.DescribeSubscription(ctx, "jobs", "workers")).Counts
	for counts.Retrying > 0 { // the message counts as dead once its letter is durable
		counts = must(c.DescribeSubscription(ctx, "jobs", "workers")).Counts
	}
	fmt.Printf("\naccount %+v\ndead letter %s\n", counts, letter)
	must(c.Redrive(ctx, "jobs.dlq", client.RedriveOptions{}))
	for d, err := range q.Deliveries(ctx) {
		check(err)
		check(d.Ack(ctx))
		fmt.Printf("redriven %s#%d\n", d.Value, d.Attempt)
		break
	}
}
