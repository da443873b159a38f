//go:build unix

package outbox

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/outbox"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/postgres"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// fixture is an outbox and a broker.
type fixture struct {
	*testing.T
	db     *sql.DB
	table  outbox.Table
	client *client.Client
	broker *brokertest.Broker // nil if the broker is something else
}

// withSQLite runs a test in virtual time.
func withSQLite(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		b := brokertest.Start(t, brokertest.Options{Memory: true, Pipe: true})
		f := sqliteFixture(t, b.Client())
		f.broker = b
		test(f)
	})
}

func sqliteFixture(t *testing.T, c *client.Client) *fixture {
	db, err := sql.Open("sqlite", filepath.Join(t.TempDir(), "db")+"?_pragma=synchronous(off)")
	require.NoError(t, err)
	db.SetMaxOpenConns(1) // SQLite's own wait for a lock would take real time
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	f := &fixture{T: t, db: db, table: outbox.Table{Dialect: outbox.SQLite}, client: c}
	f.createTable()
	return f
}

// withEachDatabase runs a test with SQLite, and in real time with PostgreSQL.
func withEachDatabase(t *testing.T, test func(*fixture)) {
	t.Parallel()
	t.Run("SQLite", func(t *testing.T) { withSQLite(t, test) })
	t.Run("PostgreSQL", func(t *testing.T) { test(postgresFixture(t)) })
}

func postgresFixture(t *testing.T) *fixture {
	_, db := startPostgres(t, "fsync=off")
	b := brokertest.Start(t, brokertest.Options{Memory: true})
	f := &fixture{T: t, db: db, client: b.Client(), broker: b}
	f.createTable()
	return f
}

// startPostgres starts a server that listens only on a Unix socket in its own directory.
func startPostgres(t *testing.T, settings ...string) (*postgres.Server, *sql.DB) {
	server := postgres.Start(t, append(settings, "listen_addresses=", "port=5432")...) // the port only names the socket
	return server, connect(t, connectionString(server))
}

// connect returns when a server accepts connections.
func connect(t *testing.T, connection string) *sql.DB {
	db, err := sql.Open("pgx", connection)
	require.NoError(t, err)
	db.SetMaxIdleConns(32)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	system.Await(t, "PostgreSQL", func() bool { return db.Ping() == nil })
	return db
}

func connectionString(server *postgres.Server) string {
	return fmt.Sprintf("host=%s port=5432 user=postgres dbname=postgres", server.Dir)
}

func (f *fixture) createTable() {
	schema, err := f.table.Schema()
	require.NoError(f, err)
	f.exec(schema)
}

func (f *fixture) exec(query string, args ...any) {
	f.Helper()
	_, err := f.db.Exec(query, args...)
	require.NoError(f, err)
}

func (f *fixture) count(query string) (n int) {
	f.Helper()
	require.NoError(f, f.db.QueryRow(query).Scan(&n))
	return n
}

func (f *fixture) topic(name string, options ...client.TopicOption) {
	f.Helper()
	_, err := f.client.EnsureTopic(f.Context(), name, options...)
	require.NoError(f, err)
}

func (f *fixture) alter(name string, options ...client.TopicOption) error {
	settings, err := client.TopicSettings(options...)
	require.NoError(f, err)
	_, err = f.client.AlterTopic(f.Context(), name, settings)
	return err
}

func (f *fixture) queue(topic, match string) {
	spec := protocol.SubscriptionSpec{Name: "workers", Match: match}
	_, err := f.client.CreateSubscription(f.Context(), topic, spec, false)
	require.NoError(f, err)
}

func message(topic, key, value string) client.Message {
	m := client.Message{Topic: topic, Value: []byte(value)}
	if key != "" {
		m.Key = []byte(key)
	}
	return m
}

// add commits messages in one transaction.
func (f *fixture) add(messages ...client.Message) {
	f.Helper()
	tx, err := f.db.Begin()
	require.NoError(f, err)
	for _, m := range messages {
		insert, err := f.table.Insert(m)
		require.NoError(f, err)
		f.insert(tx, insert.SQL, insert.Args...)
	}
	require.NoError(f, tx.Commit())
}

func (f *fixture) addLine(topic, line string) {
	f.Helper()
	tx, err := f.db.Begin()
	require.NoError(f, err)
	f.insert(tx, `INSERT INTO millrace_outbox (topic, message) VALUES ($1, $2)`, topic, line)
	require.NoError(f, tx.Commit())
}

// insert inserts one row. SQLite's own clock is always the real one, so its row gets the test's time instead.
func (f *fixture) insert(tx *sql.Tx, query string, args ...any) {
	f.Helper()
	_, err := tx.Exec(query, args...)
	require.NoError(f, err)
	if f.table.Dialect == outbox.SQLite {
		now := time.Now().UTC().Format("2006-01-02T15:04:05.000Z")
		_, err = tx.Exec(`UPDATE millrace_outbox SET created_at = $1 WHERE seq = last_insert_rowid()`, now)
		require.NoError(f, err)
	}
}

// relay runs a relay until stop is called or the test ends.
func (f *fixture) relay(options outbox.RelayOptions) (r *outbox.Relay, stop func()) {
	return f.relayWith(f.client, options)
}

func (f *fixture) relayWith(c *client.Client, options outbox.RelayOptions) (r *outbox.Relay, stop func()) {
	options.Table = f.table
	options.Logger = cmp.Or(options.Logger, slog.New(slog.NewTextHandler(f.Output(), nil)))
	r, err := outbox.NewRelay(f.db, c, options)
	require.NoError(f, err)
	ctx, cancel := context.WithCancel(f.Context())
	var running sync.WaitGroup
	running.Go(func() { r.Run(ctx) })
	stop = func() {
		cancel()
		running.Wait()
	}
	f.Cleanup(stop)
	return r, stop
}

func (f *fixture) status(topic string) outbox.TopicStatus {
	topics, err := f.table.Status(f.Context(), f.db)
	require.NoError(f, err)
	for _, s := range topics {
		if s.Topic == topic {
			return s
		}
	}
	return outbox.TopicStatus{}
}

// awaitRows waits until a topic has so many rows in the table.
func (f *fixture) awaitRows(topic string, waiting, refused int64) {
	f.Helper()
	system.Await(f, fmt.Sprintf("%d waiting and %d refused rows of %s", waiting, refused, topic), func() bool {
		s := f.status(topic)
		return s.Waiting == waiting && s.Refused == refused
	})
}

func (f *fixture) awaitPause(r *outbox.Relay, topic string) error {
	f.Helper()
	system.Await(f, topic+" to be paused", func() bool { return r.Paused(topic) != nil })
	return r.Paused(topic)
}

func (f *fixture) refused(filter outbox.Filter) (rows []outbox.RefusedRow) {
	for row, err := range f.table.Refused(f.Context(), f.db, filter) {
		require.NoError(f, err)
		rows = append(rows, row)
	}
	return rows
}

func (f *fixture) retry(filter outbox.Filter) int64 {
	n, err := f.table.Retry(f.Context(), f.db, filter)
	require.NoError(f, err)
	return n
}

func (f *fixture) records(topic string) (records []*client.Record) {
	f.Helper()
	for r, err := range f.client.Read(f.Context(), topic, client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(f, err)
		records = append(records, r.Clone())
	}
	return records
}

func (f *fixture) values(topic string) (values []string) {
	f.Helper()
	for _, r := range f.records(topic) {
		values = append(values, string(r.Value))
	}
	return values
}

// sequences returns the messages 1 to n for each of several keys.
func sequences(topic string, keys, n int) (messages []client.Message) {
	for i := range keys * n {
		messages = append(messages, message(topic, fmt.Sprint("key-", i%keys), fmt.Sprint(1+i/keys)))
	}
	return messages
}

// requireSequences checks that each key has the values 1, 2, 3 and so on, and that there are so many in all.
func (f *fixture) requireSequences(topic string, total int) {
	f.Helper()
	records := f.records(topic)
	seen := map[string]int{}
	for _, r := range records {
		seen[string(r.Key)]++
		require.Equal(f, fmt.Sprint(seen[string(r.Key)]), string(r.Value), "key %s at offset %d", r.Key, r.Offset)
	}
	require.Equal(f, total, len(records))
}

// pass lets virtual time pass.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}
