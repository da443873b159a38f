// Command rewindclient is built with the packages of release 0.8.0 or a later one. It leaves rewinds in progress,
// revisions, merged segments and results that are due to be pruned, which rewound_test.go checks and completes. ROUND is
// the end of every name, so it can run many times on one broker.
//
//	rewindclient ADDRESS ADMIN_PASSWORD ROUND API_ADDRESS
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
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

func main() {
	c := must(client.Open(ctx, os.Args[1], client.User("admin", os.Args[2])))
	p := must(c.NewProducer())
	mergedSegments(c, p)
	largeResults(c, p)
	revisions(c)
	rewinds(c, p)
	check(p.Close(ctx))
	check(c.Close())
}

// ensure creates a queue whose worker leases one job at a time.
func ensure(c *client.Client, topic, name string, options ...client.QueueOption) *client.Queue {
	q := must(c.Queue(topic, name, append(options, client.Prefetch(1))...))
	must(q.Ensure(ctx))
	return q
}

// ack finishes the next n jobs of a queue with a result.
func ack(q *client.Queue, n int, result string) {
	for d, err := range q.Deliveries(ctx) {
		check(err)
		check(d.AckWithResult(ctx, result))
		n--
		if n == 0 {
			return
		}
	}
}

// mergedSegments compacts a topic five times. Each compaction seals a segment with two messages, of which the next one
// replaces the second.
func mergedSegments(c *client.Client, p *client.Producer) {
	topic := named("stock")
	must(c.EnsureTopic(ctx, topic, client.TopicCleanup(protocol.CleanupCompact)))
	for n := range 5 {
		for _, key := range []string{fmt.Sprint("item-", n), "total"} {
			must(p.Send(ctx, client.Message{Topic: topic, Key: []byte(key), Value: fmt.Append(nil, n)}))
		}
		started := must(c.CompactTopic(ctx, topic, 0))
		must(c.AwaitCompaction(ctx, topic, started, nil))
	}
}

// largeResults finishes eight of nine jobs, with results that exceed the allowance of readers. The broker prunes the
// older ones within 10 s. It then merges the pruned segments, except the first, because the first two are too large.
func largeResults(c *client.Client, p *client.Producer) {
	topic := named("scans")
	must(c.EnsureTopic(ctx, topic, client.TopicRetentionBytes(256<<10)))
	q := ensure(c, topic, "q")
	publish := func(n, padding int) {
		must(p.Send(ctx, client.Message{Topic: topic, Value: fmt.Append(nil, n, strings.Repeat(" ", padding))}))
	}
	for n := range 2 {
		publish(n, 50_000)
		ack(q, 1, strings.Repeat("r", 500))
	}
	for n := 2; n < 9; n++ {
		publish(n, 0)
	}
	ack(q, 6, strings.Repeat("r", 100_000))
}

// revisions leaves a topic, a queue, a schedule and a deleted schedule, with the revisions 2, 3, 4 and 5.
func revisions(c *client.Client) {
	topic := named("plans")
	must(c.EnsureTopic(ctx, topic, client.TopicRevision(2), client.TopicMaxBacklog(200)))
	ensure(c, topic, "q", client.Revision(3), client.Match("type=new"))
	must(c.PutCron(ctx, client.Cron{Topic: topic, Name: "kept", Expression: "0 9 29 2 *", Value: []byte("new"), Revision: 4}))
	must(c.DeleteCronAtRevision(ctx, topic, "deleted", 5))
}

// rewinds leaves a queue that has replayed two of four messages, and one whose rewind waits for a leased job.
func rewinds(c *client.Client, p *client.Producer) {
	topic := named("views")
	must(c.EnsureTopic(ctx, topic))
	replaying := ensure(c, topic, "replaying")
	waiting := ensure(c, topic, "waiting", client.Visibility(6*time.Hour))
	for _, value := range []string{"a", "b", "c", "d"} {
		must(p.Send(ctx, client.Message{Topic: topic, Value: []byte(value)}))
	}

	ack(replaying, 4, "first")
	must(c.RewindQueue(ctx, client.Rewind{Topic: topic, Queue: "replaying", To: protocol.Start}))
	ack(replaying, 2, "replayed")

	ack(waiting, 3, "first")
	leaseOverHTTP(topic, "waiting")
	must(c.RewindQueue(ctx, client.Rewind{Topic: topic, Queue: "waiting", To: protocol.At(1)}))
}

// leaseOverHTTP leases one job. Unlike a lease of the Go client, this one outlasts the program.
func leaseOverHTTP(topic, queue string) {
	url := fmt.Sprintf("http://%s/v1/topics/%s/queues/%s/receive?max=1&wait=30s", os.Args[4], topic, queue)
	request := must(http.NewRequest(http.MethodPost, url, nil))
	request.SetBasicAuth("admin", os.Args[2])
	response := must(http.DefaultClient.Do(request))
	body := string(must(io.ReadAll(response.Body)))
	check(response.Body.Close())
	if !strings.Contains(body, `"receipt"`) {
		log.Panicf("no job was leased: %s", body)
	}
}
