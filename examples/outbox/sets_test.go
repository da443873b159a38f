package main

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// TestSetsBesideSingleHandlers compares Queue.WorkMany with Queue.Work, for handlers that insert each job into
// PostgreSQL. Run it with make sets-bench.
//
// Two queues complete the same backlog, one after the other, into a table each. Single handlers use all connections, so
// that they share the database's flushes. Every commit and acknowledgement is flushed to disk.
func TestSetsBesideSingleHandlers(t *testing.T) {
	m := startMeasurement(t)
	broker := system.Serve(t, system.Binary(t), "server", "--data-dir", t.TempDir(), "--listen", "127.0.0.1:0", "--http", "off", "--api", "off")
	c, err := client.Open(t.Context(), broker.Client)
	require.NoError(t, err)
	defer c.Close()
	_, err = c.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(4), client.TopicDurability(protocol.LevelDurable))
	require.NoError(t, err)
	producer, err := c.NewProducer()
	require.NoError(t, err)
	for range m.jobs {
		require.NoError(t, producer.Async(client.Message{Topic: "jobs", Value: []byte(payload)}, nil))
	}
	require.NoError(t, producer.Close(t.Context()))

	single := m.insertRate(c, "single", func(ctx context.Context, queue *client.Queue, inserted func(int)) error {
		return queue.Work(ctx, connections, func(ctx context.Context, d *client.Delivery) error {
			defer inserted(1)
			_, err := m.db.Exec(ctx, `INSERT INTO single VALUES ($1, $2, $3)`, d.Partition, d.Offset, d.Value)
			return err
		})
	})
	sets := m.insertRate(c, "sets", func(ctx context.Context, queue *client.Queue, inserted func(int)) error {
		return queue.WorkMany(ctx, client.SetOptions{Size: 500, Concurrency: 2}, func(ctx context.Context, set []*client.Delivery) error {
			defer inserted(len(set))
			var partitions []uint32
			var offsets []uint64
			var values [][]byte
			for _, d := range set {
				partitions = append(partitions, d.Partition)
				offsets = append(offsets, d.Offset)
				values = append(values, d.Value)
			}
			_, err := m.db.Exec(ctx, `INSERT INTO sets SELECT * FROM unnest($1::int[], $2::bigint[], $3::bytea[])`, partitions, offsets, values)
			return err
		})
	})
	t.Logf("single handlers %.0f jobs/s, sets of 500 %.0f jobs/s, ratio %.1f", single, sets, sets/single)
}

// insertRate creates a queue and a table with this name, and returns how many jobs a second work moves from one to the other.
func (m *measurement) insertRate(c *client.Client, name string, work func(ctx context.Context, queue *client.Queue, inserted func(int)) error) float64 {
	m.exec(`CREATE TABLE ` + name + ` (part int, position bigint, value bytea, PRIMARY KEY (part, position))`)
	m.exec(`CHECKPOINT`)
	queue, err := c.Queue("jobs", name, client.BeginAt(protocol.Start))
	require.NoError(m.t, err)
	_, err = queue.Ensure(m.t.Context())
	require.NoError(m.t, err)

	ctx, stop := context.WithCancel(m.t.Context())
	defer stop()
	var handled atomic.Int64
	started := time.Now()
	require.NoError(m.t, work(ctx, queue, func(n int) {
		if handled.Add(int64(n)) >= int64(m.jobs) {
			stop() // the worker returns once all acknowledgements are confirmed
		}
	}))
	took := time.Since(started)

	info, err := c.DescribeSubscription(m.t.Context(), "jobs", name)
	require.NoError(m.t, err)
	require.EqualValues(m.t, m.jobs, info.Counts.Acked)
	require.Equal(m.t, m.jobs, m.count(`SELECT count(*) FROM `+name))
	return float64(m.jobs) / took.Seconds()
}
