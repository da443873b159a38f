package client_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// sink connects to a broker on real files, so that stored records take no heap. Its topic t acknowledges
// without fsync and has a size limit.
func sink(t testing.TB, partitions uint64) *client.Client {
	t.Helper()
	_, c := openTCP(t)
	_, err := c.CreateTopic(within(t), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: partitions},
		{ID: protocol.SettingDurability, Value: uint64(protocol.LevelWritten)}, {ID: protocol.SettingRetentionBytes, Value: 1 << 30}}, false)
	require.NoError(t, err)
	return c
}

func benchmarkAsync(b *testing.B, opts ...client.ProducerOption) {
	c := sink(b, 1)
	p := producer(b, c, opts...)
	msg := client.Message{Topic: "t", Value: make([]byte, 100)}
	var acked atomic.Int64
	done := func(client.Ack, error) { acked.Add(1) }
	for range 200_000 {
		require.NoError(b, p.Async(msg, done))
	}
	require.NoError(b, p.Flush(within(b)))
	b.ReportAllocs()
	b.ResetTimer()
	for range b.N {
		if err := p.Async(msg, done); err != nil {
			b.Fatal(err)
		}
	}
	require.NoError(b, p.Flush(within(b)))
}

func BenchmarkAsync(b *testing.B)             { benchmarkAsync(b) }
func BenchmarkAsyncSingleRecord(b *testing.B) { benchmarkAsync(b, client.BatchRecords(1)) }

// BenchmarkAsyncGive is the caller's share alone: nothing is sent.
func BenchmarkAsyncGive(b *testing.B) {
	c := sink(b, 1)
	p := producer(b, c)
	msg := client.Message{Topic: "t", Value: make([]byte, 100)}
	done := func(client.Ack, error) {}
	b.ReportAllocs()
	for i := range b.N {
		if i%100_000 == 0 {
			b.StopTimer()
			require.NoError(b, p.Flush(within(b)))
			b.StartTimer()
		}
		if err := p.Async(msg, done); err != nil {
			b.Fatal(err)
		}
	}
	b.StopTimer()
	require.NoError(b, p.Flush(within(b)))
}

func BenchmarkAsyncBatch(b *testing.B) {
	c := sink(b, 1)
	p := producer(b, c)
	var batch client.Batch
	value := make([]byte, 100)
	done := func(client.Ack, error) {}
	b.ReportAllocs()
	for range b.N / 100 {
		for range 100 {
			if err := batch.Add(nil, value); err != nil {
				b.Fatal(err)
			}
		}
		if err := p.AsyncBatch("t", 0, &batch, done); err != nil {
			b.Fatal(err)
		}
	}
	require.NoError(b, p.Flush(within(b)))
}

func BenchmarkSend(b *testing.B) {
	c := sink(b, 1)
	p := producer(b, c)
	msg := client.Message{Topic: "t", Value: make([]byte, 100)}
	ctx := within(b)
	b.ReportAllocs()
	for range b.N {
		if _, err := p.Send(ctx, msg); err != nil {
			b.Fatal(err)
		}
	}
}

// stream publishes frames of 100 records of 100 bytes each.
func stream(t testing.TB, c *client.Client, frames int) {
	p := producer(t, c)
	var batch client.Batch
	for range frames {
		for range 100 {
			require.NoError(t, batch.Add(nil, make([]byte, 100)))
		}
		require.NoError(t, p.AsyncBatch("t", 0, &batch, nil))
	}
	require.NoError(t, p.Close(within(t)))
}

func BenchmarkRead(b *testing.B)               { benchmarkRead(b) }
func BenchmarkReadReusingBuffers(b *testing.B) { benchmarkRead(b, client.ReuseBuffers()) }

func benchmarkRead(b *testing.B, opts ...client.ReadOption) {
	c := sink(b, 1)
	stream(b, c, 20_000)
	b.ReportAllocs()
	b.ResetTimer()
	for n := 0; n < b.N; {
		for rec, err := range c.Read(within(b), "t", append(opts, client.Until(protocol.End), client.MaxRecords(uint64(b.N-n)))...) {
			if err != nil || len(rec.Value) != 100 {
				b.Fatal(err)
			}
			n++
		}
	}
}

// BenchmarkGroupWork has a new group read a backlog with an empty handler. The time to join does not count.
func BenchmarkGroupWork(b *testing.B) {
	for _, load := range []struct{ partitions, size, perFrame, records int }{
		{8, 100, 1000, 1_000_000}, {8, 1024, 1000, 150_000}, {8, 100, 1, 400_000}, {64, 100, 1, 400_000},
	} {
		b.Run(fmt.Sprintf("%+v", load), func(b *testing.B) {
			c := sink(b, uint64(load.partitions))
			p := producer(b, c, client.BatchRecords(load.perFrame))
			msg := client.Message{Topic: "t", Value: make([]byte, load.size)}
			for i := range load.records {
				msg.Partition = client.Partition(uint32(i / load.perFrame % load.partitions))
				require.NoError(b, p.Async(msg, nil))
			}
			require.NoError(b, p.Close(b.Context()))
			var reading time.Duration
			groups, calls := 0, 0
			b.ReportAllocs()
			for b.Loop() {
				groups++
				g, err := c.JoinGroup(fmt.Sprint("g", groups), []string{"t"})
				require.NoError(b, err)
				ctx, stop := context.WithCancel(b.Context())
				var began time.Time
				left := load.records
				require.NoError(b, g.Work(ctx, func(_ context.Context, records []*client.Record) error {
					if calls++; began.IsZero() {
						began = time.Now()
					}
					if left -= len(records); left == 0 {
						reading += time.Since(began)
						stop()
					}
					return nil
				}))
				stop()
			}
			b.ReportMetric(float64(groups*load.records)/reading.Seconds(), "records/s")
			b.ReportMetric(float64(groups*load.records)/float64(calls), "records/call")
		})
	}
}
