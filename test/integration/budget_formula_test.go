package integration

import (
	"context"
	"fmt"
	"io/fs"
	"net"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// formulaRow adds count items of one row of the manual's formula to a broker.
type formulaRow struct {
	name  string
	count int
	add   func(t *testing.T, c *client.Client, count int)
}

// bufferVariation is by how many bytes the broker's buffers may change between two measurements. Their sizes depend on
// how requests were batched, and so on the machine's load.
const bufferVariation = 2 << 20

// widePartitions is the size of the topic "wide", which the first row creates and later ones use.
const widePartitions = 64

var formulaRows = []formulaRow{
	{"partition", widePartitions, func(t *testing.T, c *client.Client, count int) {
		createTopic(t, c, "wide", count)
		publish(t, c, count, func(n int) client.Message {
			return client.Message{Topic: "wide", Partition: client.Partition(uint32(n))}
		})
	}},
	{"queue in a partition", 4 * widePartitions, func(t *testing.T, c *client.Client, count int) {
		for i := range count / widePartitions {
			_, err := c.CreateSubscription(t.Context(), "wide", protocol.SubscriptionSpec{Name: fmt.Sprint("q", i)}, false)
			require.NoError(t, err)
		}
	}},
	{"group in a partition", 120 * widePartitions, func(t *testing.T, c *client.Client, count int) {
		positions := map[uint32]uint64{}
		for n := range uint32(widePartitions) {
			positions[n] = 0
		}
		for i := range count / widePartitions {
			require.NoError(t, c.CommitGroup(t.Context(), fmt.Sprint("group-", i), "wide", positions))
		}
	}},
	{"producer in a partition", 2000, func(t *testing.T, c *client.Client, count int) { addProducers(t, c, "delays", count) }},
	{"message ID within `id_window`", 100_000, func(t *testing.T, c *client.Client, count int) {
		publish(t, c, count, func(n int) client.Message { return client.Message{Topic: "ids", ID: strconv.Itoa(n)} })
	}},
	{"delayed message", 30_000, func(t *testing.T, c *client.Client, count int) {
		publish(t, c, count, func(int) client.Message { return client.Message{Topic: "delays", Delay: time.Hour} })
	}},
	{"recurring schedule", 3000, func(t *testing.T, c *client.Client, count int) {
		for i := range count {
			_, err := c.PutCron(t.Context(), client.Cron{Topic: "delays", Name: strconv.Itoa(i), Expression: "@yearly"})
			require.NoError(t, err)
		}
	}},
	{"key with waiting jobs", 20_000, func(t *testing.T, c *client.Client, count int) {
		publish(t, c, count, func(n int) client.Message { return client.Message{Topic: "keys", Key: fmt.Append(nil, n)} })
		q, err := c.Queue("keys", "q", client.Latest(), client.Prefetch(1))
		require.NoError(t, err)
		for d, err := range q.Deliveries(t.Context()) { // the queue reads all keys before the first delivery
			require.NoError(t, err)
			require.NoError(t, d.Ack(t.Context()))
			break
		}
	}},
	{"waiting job among mixed priorities", 3_000_000, func(t *testing.T, c *client.Client, count int) {
		lanes := []client.Lane{client.Normal, client.LaneOf(protocol.LaneHigh)}
		publish(t, c, count, func(n int) client.Message { return client.Message{Topic: "priorities", Lane: lanes[n/1000%2]} })
	}},
	// This row is the last, because its keys are forgotten after a minute.
	{"key with a recent delivery", 20_000, func(t *testing.T, c *client.Client, count int) {
		q, err := c.Queue("rates", "q", client.KeyRate(1, time.Minute))
		require.NoError(t, err)
		_, err = q.Ensure(t.Context())
		require.NoError(t, err)
		publish(t, c, count, func(n int) client.Message { return client.Message{Topic: "rates", Key: fmt.Append(nil, n)} })
		working, stop := context.WithCancel(t.Context())
		defer stop()
		var handled atomic.Int64
		require.NoError(t, q.Work(working, 200, func(context.Context, *client.Delivery) error {
			if handled.Add(1) == int64(count) {
				stop()
			}
			return nil
		}))
	}},
}

func addProducers(t *testing.T, c *client.Client, topic string, count int) {
	const concurrent = 10 // they share flushes
	var producers sync.WaitGroup
	for range concurrent {
		producers.Go(func() {
			for range count / concurrent {
				p, err := c.NewProducer(client.BatchBytes(1 << 10))
				if assert.NoError(t, err) {
					_, err = p.Send(t.Context(), client.Message{Topic: topic})
					assert.NoError(t, err)
				}
			}
		})
	}
	producers.Wait()
}

// publish sends count messages with a new producer, which it leaves open.
func publish(t *testing.T, c *client.Client, count int, message func(i int) client.Message) {
	// A producer that is behind sends larger requests, and the server keeps the buffer of up to 4 MiB that one needs.
	const flushEvery = 2000
	p, err := c.NewProducer()
	require.NoError(t, err)
	for i := range count {
		require.NoError(t, p.Async(message(i), nil))
		if i%flushEvery == flushEvery-1 {
			require.NoError(t, p.Flush(t.Context()))
		}
	}
	require.NoError(t, p.Flush(t.Context()))
}

// documentedBytes returns the table of the manual's formula. A row's name ends before its first comma.
func documentedBytes(t *testing.T) map[string]float64 {
	page, err := fs.ReadFile(system.Repository("../.."), "docs/operations/operations.md")
	require.NoError(t, err)
	table := map[string]float64{}
	for _, row := range regexp.MustCompile(`(?m)^\| (.+) \| ([0-9,.]+) \|$`).FindAllStringSubmatch(sectionOf(string(page), "## Memory"), -1) {
		name, _, _ := strings.Cut(row[1], ",")
		table[name], err = strconv.ParseFloat(strings.ReplaceAll(row[2], ",", ""), 64)
		require.NoError(t, err)
	}
	return table
}

func sectionOf(page, heading string) string {
	_, rest, _ := strings.Cut(page, "\n"+heading+"\n")
	section, _, _ := strings.Cut(rest, "\n#")
	return section
}

// dialWhile returns a dialer whose connections end with life.
func dialWhile(life context.Context, b *brokertest.Broker) func(context.Context, string, string) (net.Conn, error) {
	return func(_ context.Context, network, addr string) (net.Conn, error) {
		if err := life.Err(); err != nil {
			return nil, err
		}
		conn, err := b.Dial(life, network, addr)
		if err == nil {
			context.AfterFunc(life, func() { conn.Close() })
		}
		return conn, err
	}
}

func liveHeap() float64 {
	runtime.GC()
	runtime.GC() // the first one only moves what sync.Pool holds
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc)
}

func TestTheFormulaOfTheManualMatchesTheHeapAndTheBudget(t *testing.T) {
	testenv.Run(t, checkFormula)
}

func checkFormula(t *testing.T) {
	b := testenv.Start(t, brokertest.Options{Dir: t.TempDir()}) // a disk in memory would count as heap
	memory := b.Broker.Runtime().Memory
	measureAfter := func(add func(c *client.Client)) (heap, counted float64) {
		connected, disconnect := context.WithCancel(t.Context())
		c, err := client.Open(t.Context(), b.Addr(), client.Dialer(dialWhile(connected, b)))
		require.NoError(t, err)
		add(c)
		disconnect() // after an orderly Close, the broker would forget the producers
		// The monitor's next sample keeps data about the new items. While it runs, it also holds that of the last one,
		// so the heap is measured halfway between two samples.
		nextSample := time.Now().Truncate(activity.Interval).Add(activity.Interval)
		testenv.Sleep(time.Until(nextSample) + activity.Interval/2)
		require.Contains(t, b.Server.Stats(), protocol.Stat{Name: "connections", Value: 0})
		_ = c.Close() // it has no connection
		b.Broker.Tend(t.Context())
		return liveHeap(), float64(memory.Used())
	}

	documented := documentedBytes(t)
	heapBefore, countedBefore := measureAfter(func(c *client.Client) {
		for _, topic := range []string{"delays", "ids"} {
			createTopic(t, c, topic, 1)
			publish(t, c, 100_000, func(n int) client.Message { // so that buffers exist
				return client.Message{Topic: topic, ID: fmt.Sprint("first-", n)}
			})
		}
		addProducers(t, c, "ids", 2000) // likewise
		createTopic(t, c, "keys", 1)
		createTopic(t, c, "priorities", 1)
		_, err := c.CreateSubscription(t.Context(), "priorities", protocol.SubscriptionSpec{Name: "q"}, false)
		require.NoError(t, err)
	})
	for _, row := range formulaRows {
		heap, counted := measureAfter(func(c *client.Client) { row.add(t, c, row.count) })
		heapEach, countedEach := (heap-heapBefore)/float64(row.count), (counted-countedBefore)/float64(row.count)
		t.Logf("%s: %.1f bytes of heap, %.1f in the budget, %v in the manual", row.name, heapEach, countedEach, documented[row.name])
		assert.InEpsilon(t, documented[row.name], countedEach, 0.15, "the budget: %s", row.name)
		buffersEach := bufferVariation / float64(row.count)
		assert.Less(t, heapEach, documented[row.name]*1.25+buffersEach, "the heap: %s", row.name)
		assert.Greater(t, heapEach, documented[row.name]/2-buffersEach, "the heap: %s", row.name)
		heapBefore, countedBefore = heap, counted
	}
	assert.Len(t, documented, len(formulaRows), "every row of the manual is measured")
}
