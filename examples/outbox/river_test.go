package main

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/outbox"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/postgres"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// This file compares the outbox with River, a job queue in PostgreSQL. Run it with make outbox-bench.
//
// Each side gets a new PostgreSQL server with the same settings. It enqueues jobs in one transaction each, and then
// completes that backlog with handlers that do nothing. Every commit, publish and acknowledgement is flushed to disk.
// The relay and River's client run in the test's process, and the broker is another process on the same machine.
//
// The outbox's time includes deleting its rows. River deletes completed jobs a day later, which is not measured.

var measuredJobs = flag.Int("jobs", 0, "run the measurements, with this many jobs")

const (
	connections = 16   // to the database, at most
	enqueuers   = 8    // concurrent transactions
	handlers    = 2000 // concurrent jobs, as in River's own benchmark, the command river bench
)

var payload = strings.Repeat("x", 100)

func TestMeasureOutbox(t *testing.T) {
	m := startMeasurement(t)
	schema, err := outbox.Table{}.Schema()
	require.NoError(t, err)
	m.exec(schema)

	broker := system.Serve(t, system.Binary(t), "server", "--data-dir", t.TempDir(), "--listen", "127.0.0.1:0", "--http", "off", "--api", "off")
	c, err := client.Open(t.Context(), broker.Client)
	require.NoError(t, err)
	defer c.Close()
	_, err = c.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(4), client.TopicDurability(protocol.LevelDurable))
	require.NoError(t, err)
	queue, err := c.Queue("jobs", "workers")
	require.NoError(t, err)
	_, err = queue.Ensure(t.Context())
	require.NoError(t, err)

	// Like the command millrace-gateway outbox relay, the relay uses no prepared statements.
	config := m.db.Config().ConnConfig
	config.DefaultQueryExecMode = pgx.QueryExecModeExec
	relayDB := stdlib.OpenDB(*config)
	defer relayDB.Close()
	relayDB.SetMaxOpenConns(connections)
	relayDB.SetMaxIdleConns(connections)
	relay, err := outbox.NewRelay(relayDB, c, outbox.RelayOptions{})
	require.NoError(t, err)

	m.enqueue(func(tx pgx.Tx, n int) error {
		return outbox.Add(t.Context(), tx.Exec, client.Message{Topic: "jobs", Key: []byte(strconv.Itoa(n)), Value: []byte(payload)})
	})
	m.logRate("completed", func() {
		ctx, stop := context.WithCancel(t.Context())
		var relaying sync.WaitGroup
		defer relaying.Wait()
		defer stop()
		relaying.Go(func() { relay.Run(ctx) })
		var handled atomic.Int64
		err := queue.Work(ctx, handlers, func(context.Context, *client.Delivery) error {
			if handled.Add(1) == int64(m.jobs) {
				stop() // Work returns once all acknowledgements are confirmed
			}
			return nil
		})
		require.NoError(t, err)
	})

	info, err := c.DescribeSubscription(t.Context(), "jobs", "workers")
	require.NoError(t, err)
	require.EqualValues(t, m.jobs, info.Counts.Acked)
	require.Zero(t, m.count(`SELECT count(*) FROM millrace_outbox`))
}

type riverJob struct{ Payload string }

func (riverJob) Kind() string { return "job" }

func TestMeasureRiver(t *testing.T) {
	m := startMeasurement(t)
	driver := riverpgxv5.New(m.db)
	quiet := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	migrator, err := rivermigrate.New(driver, &rivermigrate.Config{Logger: quiet})
	require.NoError(t, err)
	_, err = migrator.Migrate(t.Context(), rivermigrate.DirectionUp, nil)
	require.NoError(t, err)

	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(func(context.Context, *river.Job[riverJob]) error { return nil }))
	c, err := river.NewClient(driver, &river.Config{
		// These intervals are those of river bench. The defaults would limit the throughput.
		FetchCooldown:     2 * time.Millisecond,
		FetchPollInterval: 20 * time.Millisecond,
		Queues:            map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: handlers}},
		Workers:           workers,
		Logger:            quiet,
	})
	require.NoError(t, err)

	// River sends an event once a job's completion is committed, and drops those that do not fit in the channel.
	completed, unsubscribe := c.SubscribeConfig(&river.SubscribeConfig{ChanSize: m.jobs, Kinds: []river.EventKind{river.EventKindJobCompleted}})
	defer unsubscribe()

	m.enqueue(func(tx pgx.Tx, _ int) error {
		_, err := c.InsertTx(t.Context(), tx, riverJob{payload}, nil)
		return err
	})
	m.logRate("completed", func() {
		require.NoError(t, c.Start(t.Context()))
		for range m.jobs {
			<-completed
		}
	})

	require.NoError(t, c.Stop(t.Context()))
	require.Equal(t, m.jobs, m.count(`SELECT count(*) FROM river_job WHERE state = 'completed'`))
}

// measurement is what both sides have in common.
type measurement struct {
	servers
	jobs int
}

func startMeasurement(t *testing.T) *measurement {
	if *measuredJobs <= 0 {
		t.Skip("needs -jobs")
	}
	server := postgres.Start(t, "fsync=on", "synchronous_commit=on", "listen_addresses=", "port=5432") // the port only names the socket
	db, err := pgxpool.New(t.Context(), fmt.Sprintf("host=%s port=5432 user=postgres dbname=postgres pool_max_conns=%d", server.Dir, connections))
	require.NoError(t, err)
	t.Cleanup(db.Close)
	system.Await(t, "PostgreSQL", func() bool { return db.Ping(t.Context()) == nil })
	return &measurement{servers{t: t, db: db}, *measuredJobs}
}

func (m *measurement) exec(query string) {
	_, err := m.db.Exec(m.t.Context(), query)
	require.NoError(m.t, err)
}

// enqueue inserts each job in its own transaction. It leaves the database with fresh statistics and nothing to flush.
func (m *measurement) enqueue(insert func(tx pgx.Tx, n int) error) {
	m.logRate("enqueued", func() {
		var running sync.WaitGroup
		for first := range enqueuers {
			running.Go(func() {
				for n := first; n < m.jobs; n += enqueuers {
					err := pgx.BeginFunc(m.t.Context(), m.db, func(tx pgx.Tx) error { return insert(tx, n) })
					if !assert.NoError(m.t, err) {
						return
					}
				}
			})
		}
		running.Wait()
		require.False(m.t, m.t.Failed())
	})
	m.exec(`VACUUM ANALYZE`)
	m.exec(`CHECKPOINT`)
}

func (m *measurement) logRate(verb string, run func()) {
	started := time.Now()
	run()
	m.t.Logf("%s %.0f jobs/s", verb, float64(m.jobs)/time.Since(started).Seconds())
}
