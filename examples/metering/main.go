// Metering adds up the usage of each tenant in PostgreSQL, and makes invoices from it. The totals are exact even
// if its processes or the broker's nodes are killed. See README.md.
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/tracing"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	db, err := openDatabase(ctx, os.Getenv("DATABASE_URL"))
	check(err)
	var t tracing.Tracer // uses OpenTelemetry's global providers
	c, err := client.Open(ctx, "", client.FromEnvironment(),
		client.InterceptGroups(t.HandleGroup), client.InterceptHandlers(t.Handle))
	check(err)
	defer c.Close()

	plans, err := client.Codec[Plan]{}.Table(ctx, c, "plans")
	check(err)
	s := service{db: db, plans: plans}
	totals, err := c.JoinGroup("totals", []string{"usage"}, client.ResumeFrom(s.loadOffset))
	check(err)
	// If an instance and a node die together, the jobs of that instance return only when their leases end.
	invoices, err := c.Queue("invoices", "billing", client.KeyRate(2, time.Second), client.Visibility(5*time.Second))
	check(err)

	var running sync.WaitGroup
	running.Go(func() { check(totals.Work(ctx, client.Codec[Usage]{}.GroupHandler(s.count))) })
	running.Go(func() { check(invoices.Work(ctx, 4, client.Codec[Invoice]{}.Handler(s.makeInvoice))) })
	running.Wait()
}

// openDatabase returns a pool that leaves a server once that is read-only, as the old primary is after a switchover.
func openDatabase(ctx context.Context, url string) (*pgxpool.Pool, error) {
	config, err := pgxpool.ParseConfig(url)
	if err != nil {
		return nil, err
	}
	const readOnly = "25006"
	keeps := config.ConnConfig.OnPgError
	config.ConnConfig.OnPgError = func(conn *pgconn.PgConn, err *pgconn.PgError) bool {
		return err.Code != readOnly && keeps(conn, err)
	}
	return pgxpool.NewWithConfig(ctx, config)
}

// loadOffset tells the member where the totals of a partition end.
func (s service) loadOffset(ctx context.Context, _ string, _ uint32, key string) (next uint64, err error) {
	err = s.db.QueryRow(ctx, `INSERT INTO offsets VALUES ($1, 0)
		ON CONFLICT (key) DO UPDATE SET next = offsets.next RETURNING next`, key).Scan(&next)
	return next, err
}

// count commits usage together with its offsets. A repeat, or a former owner, finds other offsets and rolls back.
func (s service) count(ctx context.Context, records []*client.Record, events []Usage) error {
	call := client.GroupCallOf(ctx)
	usage, invalid := checkUsage(records, events)
	if err := call.Dead(ctx, invalid); err != nil {
		return err
	}
	return pgx.BeginFunc(ctx, s.db, func(tx pgx.Tx) error {
		moved, err := tx.Exec(ctx, `UPDATE offsets SET next = m.new
			FROM unnest($1::text[], $2::bigint[], $3::bigint[]) m(key, old, new)
			WHERE offsets.key = m.key AND next = m.old`, call.Keys, call.From, call.To)
		if err != nil || moved.RowsAffected() != int64(len(call.Keys)) {
			return cmp.Or(err, errors.New("the stored offsets have changed"))
		}
		return addUsage(ctx, tx, usage)
	})
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
