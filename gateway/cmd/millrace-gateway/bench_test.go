package main

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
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

// These benchmarks compare franz-go through the gateway with the Go client, both with default options. Each does a fixed
// amount of work, so run them with -benchtime 1x, as `make kafka-bench` does.

const (
	messageSize = 100
	turns       = 3 // the two clients alternate, and each figure is the median of its turns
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
	*testing.B
	broker, gateway *system.Server
	partitions      int
	topics          int
}

func onTestbeds(b *testing.B, run func(*testbed)) {
	for _, partitions := range []int{1, 12} {
		b.Run(fmt.Sprint("partitions=", partitions), func(b *testing.B) {
			broker := system.Serve(b, system.Binary(b), "server", "--data-dir", b.TempDir(), "--listen", anyPort, "--http", "off")
			run(&testbed{B: b, broker: broker, gateway: startGateway(b, "--addr", broker.Client), partitions: partitions})
			b.ReportMetric(0, "ns/op")
		})
	}
}

func (b *testbed) native() *client.Client {
	c, err := client.Open(b.Context(), b.broker.Client)
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, c.Close()) })
	return c
}

func (b *testbed) franz(options ...kgo.Opt) *kgo.Client {
	c, err := kgo.NewClient(append(options, kgo.SeedBrokers(b.gateway.Kafka))...)
	require.NoError(b, err)
	b.Cleanup(c.Close)
	return c
}

func (b *testbed) newTopic() string {
	b.topics++
	name := fmt.Sprint("topic", b.topics)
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

func (b *testbed) cpu(pid int) time.Duration {
	usage, err := gauge.ReadUsage(pid)
	require.NoError(b, err)
	return usage.CPU
}

// driver is one of the two clients.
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

var franzClient = driver{
	func(b *testbed, topic string) func(from, to int) {
		c, promise := b.franz(), func(_ *kgo.Record, err error) { b.check(err) }
		return func(from, to int) {
			for i := from; i < to; i++ {
				c.Produce(b.Context(), &kgo.Record{Topic: topic, Key: b.key(i), Value: payload(i)}, promise)
			}
			b.check(c.Flush(b.Context()))
		}
	},
	func(b *testbed, topic string) func(int) {
		c := b.franz(kgo.ConsumeTopics(topic))
		return func(n int) {
			for n > 0 {
				fetches := c.PollFetches(b.Context())
				require.NoError(b, fetches.Err())
				n -= fetches.NumRecords()
			}
		}
	},
}

func median[T float64 | time.Duration](values []T) T {
	slices.Sort(values)
	return values[len(values)/2]
}

// compare reports the rates at which the clients handle a number of messages, their ratio, and the CPU time of the
// three processes during the turns of franz-go. prepare returns the work that is measured.
func (b *testbed) compare(messages int, prepare func(driver) func()) {
	var rates [2][]float64
	pids := map[string]int{"client": os.Getpid(), "gateway": b.gateway.Cmd.Process.Pid, "broker": b.broker.Cmd.Process.Pid}
	cpu := map[string]time.Duration{}
	addCPU := func(sign time.Duration) {
		for name, pid := range pids {
			cpu[name] += sign * b.cpu(pid)
		}
	}
	for range turns {
		for i, d := range []driver{goClient, franzClient} {
			work := prepare(d)
			if i == 1 {
				addCPU(-1)
			}
			began := time.Now()
			work()
			rates[i] = append(rates[i], float64(messages)/time.Since(began).Seconds())
			if i == 1 {
				addCPU(1)
			}
		}
	}
	b.ReportMetric(median(rates[0]), "go-msg/s")
	b.ReportMetric(median(rates[1]), "kafka-msg/s")
	b.ReportMetric(median(rates[1])/median(rates[0]), "ratio")
	for name, spent := range cpu {
		b.ReportMetric(float64(spent)/float64(turns*messages), name+"-cpu-ns/msg")
	}
}

// Ten producers each publish 100 messages and flush, again and again.
func BenchmarkKafkaPublishWithFlushes(b *testing.B) {
	const producers, each, burst = 10, 30_000, 100
	onTestbeds(b, func(b *testbed) {
		b.compare(producers*each, func(d driver) func() {
			topic, all := b.newTopic(), make([]func(from, to int), producers)
			for i := range all {
				all[i] = d.producer(b, topic)
				all[i](0, burst)
			}
			return func() {
				var running sync.WaitGroup
				for _, publish := range all {
					running.Go(func() {
						for i := 0; i < each; i += burst {
							publish(i, i+burst)
						}
					})
				}
				running.Wait()
			}
		})
	})
}

// One producer publishes without waiting.
func BenchmarkKafkaPublishPipelined(b *testing.B) {
	const messages = 1_000_000
	onTestbeds(b, func(b *testbed) {
		b.compare(messages, func(d driver) func() {
			publish := d.producer(b, b.newTopic())
			publish(0, 100)
			return func() { publish(0, messages) }
		})
	})
}

// One consumer reads a backlog that the same kind of client has published.
func BenchmarkKafkaCatchUp(b *testing.B) {
	const messages = 3_000_000
	onTestbeds(b, func(b *testbed) {
		var topics [2]string
		for i, d := range []driver{goClient, franzClient} {
			topics[i] = b.newTopic()
			d.producer(b, topics[i])(0, messages)
		}
		turn := -1
		b.compare(messages, func(d driver) func() {
			turn++
			return func() { d.consumer(b, topics[turn%2])(messages) }
		})
	})
}

// The time from publishing one message until a waiting consumer has it.
func BenchmarkKafkaLatency(b *testing.B) {
	const messages = 500
	onTestbeds(b, func(b *testbed) {
		var times [2][]time.Duration
		for range turns {
			for i, d := range []driver{goClient, franzClient} {
				topic := b.newTopic()
				publish, consume := d.producer(b, topic), d.consumer(b, topic)
				publish(0, 100)
				consume(100)
				for n := range messages {
					var publishing sync.WaitGroup
					began := time.Now()
					publishing.Go(func() { publish(n, n+1) })
					consume(1)
					times[i] = append(times[i], time.Since(began))
					publishing.Wait()
				}
			}
		}
		b.ReportMetric(float64(median(times[0]).Microseconds()), "go-µs")
		b.ReportMetric(float64(median(times[1]).Microseconds()), "kafka-µs")
		b.ReportMetric(float64(median(times[1]))/float64(median(times[0])), "ratio")
	})
}

// The gateway's memory while 1,000 consumers wait. Each is the only member of its group, so it reads every partition.
func BenchmarkKafkaIdleConsumers(b *testing.B) {
	const consumers, together = 1000, 50
	onTestbeds(b, func(b *testbed) {
		topic := b.newTopic()
		franzClient.producer(b, topic)(0, 100)
		for i := 0; i < consumers; i += together {
			var starting []*kgo.Client
			for j := range together {
				starting = append(starting, b.franz(kgo.ConsumeTopics(topic), kgo.ConsumerGroup(fmt.Sprint("group", i+j))))
			}
			for _, c := range starting {
				for n := 0; n < 100; {
					fetches := c.PollFetches(b.Context())
					require.NoError(b, fetches.Err())
					n += fetches.NumRecords()
				}
			}
		}
		var highest int64
		for range 120 { // Go collects an idle heap only every two minutes
			time.Sleep(time.Second)
			resident, err := gauge.ReadResident(b.gateway.Cmd.Process.Pid)
			require.NoError(b, err)
			highest = max(highest, resident)
		}
		b.ReportMetric(float64(highest)/(1<<20), "gateway-MiB")
	})
}
