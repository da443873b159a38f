//go:build unix

package outboxtest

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
