//go:build linux

package main

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv/system"
)

// These benchmarks compare franz-go through the gateway with franz-go on the null server, and with the Go client. All
// have default options. Each does a fixed amount of work, so run them with -benchtime 1x. They print the tables of
// docs/operations/benchmarks.md.

const (
	messageSize = 100
	turns       = 5
)

// payloads is text that snappy, the default of franz-go, cannot shrink much.
var payloads = func() []byte {
	text, rng := make([]byte, 1<<20), rand.New(rand.NewPCG(1, 1))
	for i := range text {
		text[i] = 'a' + byte(rng.IntN(26))
	}
	return text
}()

func payload(i int) []byte { return payloads[i*messageSize%(len(payloads)-messageSize):][:messageSize] }

// testbed is a broker and a gateway.
type testbed struct {
	testing.TB
	broker, gateway *system.Server
	partitions      int
	topics          int
}

func newTestbed(t testing.TB, partitions int) *testbed {
	broker := system.Serve(t, system.Binary(t), "server", "--data-dir", t.TempDir(), "--listen", anyPort, "--http", "off")
	return &testbed{TB: t, broker: broker, gateway: startGateway(t, "--addr", broker.Client), partitions: partitions}
}

func (b *testbed) native() *client.Client {
	c, err := client.Open(b.Context(), b.broker.Client)
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, c.Close()) })
	return c
}

func (b *testbed) franz(addr string, options ...kgo.Opt) *kgo.Client {
	c, err := kgo.NewClient(append(options, kgo.SeedBrokers(addr))...)
	require.NoError(b, err)
	b.Cleanup(c.Close)
	return c
}

func (b *testbed) newTopic(prefix string) string {
	b.topics++
	name := fmt.Sprint(prefix, b.topics)
	_, err := b.native().EnsureTopic(b.Context(), name, client.TopicPartitions(b.partitions))
	require.NoError(b, err)
	return name
}

func (b *testbed) check(err error) {
	if err != nil && !b.Failed() {
		b.Error(err)
	}
}

// key spreads the messages over the partitions.
func (b *testbed) key(i int) []byte {
	if b.partitions == 1 {
		return nil
	}
	return binary.BigEndian.AppendUint64(nil, uint64(i))
}

// driver is a client with its server.
type driver struct {
	// producer returns a function that publishes the messages from one number to another, and flushes.
	producer func(b *testbed, topic string) func(from, to int)
	// consumer returns a function that reads n further messages.
	consumer func(b *testbed, topic string) func(n int)
}

var goClient = driver{
	func(b *testbed, topic string) func(from, to int) {
		p, err := b.native().NewProducer()
		require.NoError(b, err)
		return func(from, to int) {
			for i := from; i < to; i++ {
				b.check(p.Async(client.Message{Topic: topic, Key: b.key(i), Value: payload(i)}, nil))
			}
			b.check(p.Flush(b.Context()))
		}
	},
	func(b *testbed, topic string) func(int) {
		c, wanted, done := b.native(), make(chan int), make(chan struct{})
		go func() {
			defer close(done)
			n := <-wanted
			for _, err := range c.Read(b.Context(), topic) {
				n--
				if err != nil {
					return
				} else if n == 0 {
					done <- struct{}{}
					select {
					case n = <-wanted:
					case <-b.Context().Done():
						return
					}
				}
			}
		}()
		return func(n int) {
			wanted <- n
			_, read := <-done
			require.True(b, read)
		}
	},
}

func franzClient(addr string) driver {
	return driver{
		func(b *testbed, topic string) func(from, to int) {
			c, promise := b.franz(addr), func(_ *kgo.Record, err error) { b.check(err) }
			return func(from, to int) {
				for i := from; i < to; i++ {
					c.Produce(b.Context(), &kgo.Record{Topic: topic, Key: b.key(i), Value: payload(i)}, promise)
				}
				b.check(c.Flush(b.Context()))
			}
		},
		func(b *testbed, topic string) func(int) {
			c := b.franz(addr, kgo.ConsumeTopics(topic))
			return func(n int) {
				for n > 0 {
					fetches := c.PollFetches(b.Context())
					require.NoError(b, fetches.Err())
					n -= fetches.NumRecords()
				}
			}
		},
	}
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

// thousandsPerSecond times work on n messages.
func thousandsPerSecond(n int, work func()) float64 {
	began := time.Now()
	work()
	return float64(n) / 1000 / time.Since(began).Seconds()
}

// kafkaLoad is a row of the table.
type kafkaLoad struct {
	text, unit string
	messages   int // in a turn
	// prepare returns a function that measures one turn of n messages.
	prepare func(b *testbed, d driver, n int) func() float64
}

var kafkaLoads = []kafkaLoad{
	{"ten producers, flushes of 100", "k msg/s", 100_000, withFlushes},
	{"one pipelined producer", "k msg/s", 300_000, pipelined},
	{"one consumer reads a backlog", "k msg/s", 1_000_000, catchUp},
	{"median time from a publish to a waiting consumer", "µs", 200, latency},
}

func withFlushes(b *testbed, d driver, n int) func() float64 {
	const producers, burst = 10, 100
	topic, all := b.newTopic(unreadPrefix), make([]func(from, to int), producers)
	for i := range all {
		all[i] = d.producer(b, topic)
		all[i](0, burst)
	}
	return func() float64 {
		return thousandsPerSecond(n, func() {
			var running sync.WaitGroup
			for _, publish := range all {
				running.Go(func() {
					for i := 0; i < n/producers; i += burst {
						publish(i, i+burst)
					}
				})
			}
			running.Wait()
		})
	}
}

func pipelined(b *testbed, d driver, n int) func() float64 {
	publish := d.producer(b, b.newTopic(unreadPrefix))
	publish(0, 100)
	return func() float64 { return thousandsPerSecond(n, func() { publish(0, n) }) }
}

func catchUp(b *testbed, d driver, n int) func() float64 {
	topic := b.newTopic("backlog")
	d.producer(b, topic)(0, n)
	return func() float64 { return thousandsPerSecond(n, func() { d.consumer(b, topic)(n) }) }
}

func latency(b *testbed, d driver, n int) func() float64 {
	topic := b.newTopic("live")
	publish, consume := d.producer(b, topic), d.consumer(b, topic)
	publish(0, 100)
	consume(100)
	return func() float64 {
		micros := make([]float64, n)
		for i := range micros {
			var publishing sync.WaitGroup
			began := time.Now()
			publishing.Go(func() { publish(i, i+1) })
			consume(1)
			micros[i] = float64(time.Since(began).Microseconds())
			publishing.Wait()
		}
		return median(micros)
	}
}

// drivers returns the columns of the table.
func (b *testbed) drivers() []driver {
	return []driver{franzClient(b.gateway.Kafka), franzClient(startNull(b, b.partitions)), goClient}
}

// compare loads the drivers in turn, and returns a row of the table. A ratio is the median of those within a turn.
func (b *testbed) compare(load kafkaLoad) string {
	var sides []func() float64
	for _, d := range b.drivers() {
		sides = append(sides, load.prepare(b, d, load.messages))
	}
	results, ratios := make([][]float64, len(sides)), make([][]float64, len(sides))
	for turn := range turns {
		for i := range sides {
			i = (i + turn) % len(sides)
			results[i] = append(results[i], sides[i]())
		}
		for i := range sides {
			ratios[i] = append(ratios[i], results[0][turn]/results[i][turn])
		}
	}
	row := fmt.Sprintf("| %s | %d | %.0f %s |", load.text, b.partitions, median(results[0]), load.unit)
	for i := 1; i < len(sides); i++ {
		row += fmt.Sprintf(" %.0f %s | **%.2f** |", median(results[i]), load.unit, median(ratios[i]))
	}
	return row
}

func BenchmarkKafkaLoads(b *testing.B) {
	table := "| work | partitions | gateway | null server | ratio | Go client | ratio |\n|---|---|---|---|---|---|---|\n"
	for _, load := range kafkaLoads {
		for _, partitions := range []int{1, 12} {
			b.Run(fmt.Sprint(load.text, "/", partitions), func(b *testing.B) { table += newTestbed(b, partitions).compare(load) + "\n" })
		}
	}
	fmt.Print("\n", table)
}

func TestEveryKafkaLoadRunsWithEveryDriver(t *testing.T) {
	b := newTestbed(t, 2)
	for _, d := range b.drivers() {
		for _, load := range kafkaLoads {
			require.Positive(t, load.prepare(b, d, 10)(), load.text)
		}
	}
}

// The gateway's memory while 1,000 consumers wait. Each is the only member of its group, so it reads every partition.
func BenchmarkKafkaIdleConsumers(b *testing.B) {
	const consumers, together, partitions = 1000, 50, 12
	bed := newTestbed(b, partitions)
	topic, addr := bed.newTopic("idle"), bed.gateway.Kafka
	franzClient(addr).producer(bed, topic)(0, 100)
	for i := 0; i < consumers; i += together {
		var starting []*kgo.Client
		for j := range together {
			starting = append(starting, bed.franz(addr, kgo.ConsumeTopics(topic), kgo.ConsumerGroup(fmt.Sprint("group", i+j))))
		}
		for _, c := range starting {
			for n := 0; n < 100; {
				fetches := c.PollFetches(b.Context())
				require.NoError(b, fetches.Err())
				n += fetches.NumRecords()
			}
		}
	}
	mib := make([]float64, 120) // Go collects an idle heap only every two minutes
	for i := range mib {
		time.Sleep(time.Second)
		resident, err := gauge.ReadResident(bed.gateway.Cmd.Process.Pid)
		require.NoError(b, err)
		mib[i] = float64(resident) / (1 << 20)
	}
	b.Logf("MiB in each second: %.0f", mib)
	fmt.Printf("\n| idle Kafka consumers | the gateway's peak memory | its median |\n|---|---|---|\n| %d, each with %d partitions | %.0f MiB | %.0f MiB |\n",
		consumers, partitions, slices.Max(mib), median(mib))
}
