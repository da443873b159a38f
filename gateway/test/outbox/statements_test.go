//go:build unix

package outbox

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/outbox"
	"github.com/millrace-mq/millrace/test/testenv/postgres"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// tracer is called before each statement.
type tracer func(query string, args []any)

func (t tracer) TraceQueryStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	t(data.SQL, data.Args)
	return ctx
}

func (tracer) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

// tracedRelay runs a relay that has its own connections.
func (f *fixture) tracedRelay(server *postgres.Server, options outbox.RelayOptions, trace tracer) {
	config, err := pgx.ParseConfig(connectionString(server))
	require.NoError(f, err)
	config.Tracer = trace
	traced := *f
	traced.db = stdlib.OpenDB(*config)
	f.Cleanup(func() { require.NoError(f, traced.db.Close()) })
	traced.relay(options)
}

func TestPollsOfAQuietTopicBeginBehindItsLastRow(t *testing.T) {
	t.Parallel()
	for _, strict := range []bool{false, true} {
		t.Run(fmt.Sprint("strict=", strict), func(t *testing.T) {
			server, db := startPostgres(t, "fsync=off")
			f := salesFixture(t, db)
			f.addFiller(10)
			var passed atomic.Bool
			f.tracedRelay(server, outbox.RelayOptions{Strict: strict}, func(query string, args []any) {
				if strings.Contains(query, "waiting_topics") {
					time.Sleep(50 * time.Millisecond) // as deleted rows would delay the search for all topics
				}
				if strings.Contains(fmt.Sprint(args), `{"sales":11}`) {
					passed.Store(true)
				}
			})
			system.Await(t, "a poll that begins at row 11", passed.Load)
			f.relayRow("found")
		})
	}
}

func TestOnlyAQuietTopicLeavesItsNextRowToAPoll(t *testing.T) {
	small, large := message("sales", "", "small"), message("sales", "", strings.Repeat("x", 5<<20))
	for name, c := range map[string]struct {
		polled []client.Message
		left   int64
	}{
		"one row":              {[]client.Message{small}, 1},
		"two rows":             {[]client.Message{small, small}, 0},
		"one row fills a page": {[]client.Message{small, large}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withSQLite(t, func(f *fixture) {
				f.topic("sales", client.TopicMaxMessageBytes(8<<20))
				f.add(message("sales", "", "starts the topic"))
				held, _, release := f.holdSend("small")
				f.relayWith(held, outbox.RelayOptions{PollInterval: 10 * time.Second})
				pass(time.Second)
				f.add(c.polled...)
				pass(10 * time.Second)
				f.add(message("sales", "", "arrives during the round"))
				release()
				pass(time.Second)
				require.Equal(f, c.left, f.status("sales").Waiting)
				pass(10 * time.Second)
				require.Zero(f, f.status("sales").Waiting)
			})
		})
	}
}
