//go:build unix

package outbox

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/outbox"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var faultRounds = flag.Int("rounds", 1, "how often TestCopyEqualsItsSourceAfterKills repeats its faults")

const (
	accounts     = 20
	writers      = 4
	paymentTopic = "payments"

	// stepCommits is the progress that the test awaits around each fault.
	stepCommits = 100
)

// TestCopyEqualsItsSourceAfterKills changes accounts and publishes each change through two relays and three nodes with
// TLS, while it kills a relay, a node and the database. A worker applies the changes to a copy.
func TestCopyEqualsItsSourceAfterKills(t *testing.T) {
	// Not parallel: beside another test, the check of its broker for leaked goroutines would find these workers.
	server, db := startPostgres(t)
	cluster := startSecureCluster(t, paymentTopic)
	f := &fixture{T: t, db: db, client: cluster.client()}
	f.createTable()
	f.exec(fmt.Sprintf(`
		CREATE TABLE source (account int PRIMARY KEY, version int NOT NULL, cents bigint NOT NULL);
		INSERT INTO source SELECT generate_series(0, %d), 0, 0;
		CREATE TABLE copy AS TABLE source`, accounts-1))
	f.topic(paymentTopic, client.TopicPartitions(4), client.TopicReplicas(3))

	flags := append(cluster.loginFlags("relay"), "--database-url-file", writeFile(t, connectionString(server)))
	startRelay := func() *system.Process { return startOutbox(t, append([]string{"relay"}, flags...)...) }
	relays := []*system.Process{startRelay(), startRelay()}

	var b bank
	stopWorker := background(t, 1, func(ctx context.Context, _ int) { b.work(ctx, f) })
	stopWriters := background(t, writers, func(ctx context.Context, writer int) { b.write(ctx, db, writer) })
	progress := func(what string, counter *atomic.Int64) {
		target := counter.Load() + stepCommits
		system.Await(t, what, func() bool { return counter.Load() >= target || t.Failed() })
	}
	awaitDeliveries := func() { progress("changes to be applied", &b.applied) }

	for round := range *faultRounds {
		awaitDeliveries()

		// Both relays die between publishing and deleting, where a lock holds them.
		unlock := blockDeletes(f)
		for i := range relays {
			relays[i].Kill()
		}
		unlock()
		relays = []*system.Process{startRelay(), startRelay()}
		awaitDeliveries()

		restartNode := cluster.killLeader(paymentTopic)
		progress("commits without the node", &b.committed)
		relays[round%2].Kill() // at any point, and probably with messages of unknown outcome
		relays[round%2] = startRelay()
		awaitDeliveries()
		restartNode()

		server.Crash(t)
		server.Restart()
		progress("commits after the recovery", &b.committed)
		awaitDeliveries()
	}

	stopWriters()
	f.awaitRows(paymentTopic, 0, 0)
	changes := f.count(`SELECT sum(version) FROM source`)
	f.requireSequences(paymentTopic, changes)
	system.Await(t, "the worker to finish", func() bool { return f.count(`SELECT sum(version) FROM copy`) == changes || t.Failed() })
	stopWorker()
	require.Zero(t, f.count(`SELECT count(*) FROM (TABLE source EXCEPT TABLE copy) AS different`))
	for _, relay := range relays {
		relay.Stop(t)
	}
	require.NotZero(t, b.overtaken.Load(), "no transaction committed out of order")
	t.Logf("%d changes, of which %d committed after a later one; %d were rolled back", changes, b.overtaken.Load(), b.rolledBack.Load())
}

// background runs n goroutines until stop is called or the test ends.
func background(t *testing.T, n int, run func(ctx context.Context, i int)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	for i := range n {
		running.Go(func() { run(ctx, i) })
	}
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// blockDeletes returns when two relays have published rows and wait to delete them. After unlock, the deletions of
// relays that have died meanwhile have no effect.
func blockDeletes(f *fixture) (unlock func()) {
	f.exec(`
		CREATE OR REPLACE FUNCTION block() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); RETURN NULL; END';
		CREATE TRIGGER block BEFORE DELETE ON millrace_outbox FOR EACH ROW EXECUTE FUNCTION block()`)
	const relaySessions = ` FROM pg_stat_activity WHERE application_name = 'millrace-outbox'`
	system.Await(f, "both relays to be blocked", func() bool {
		return f.count(`SELECT count(*)`+relaySessions+` AND wait_event IN ('PgSleep', 'transactionid', 'tuple')`) == 2
	})
	return func() {
		f.exec(`SELECT pg_terminate_backend(pid)` + relaySessions)
		f.exec(`DROP TRIGGER block ON millrace_outbox`)
	}
}

// bank is the application. Its messages have an account as the key, its version as the value, and the cents in a header.
type bank struct {
	inserts    atomic.Int64 // numbers the inserts into the outbox
	newest     atomic.Int64 // the number of the insert that committed last
	committed  atomic.Int64
	overtaken  atomic.Int64
	rolledBack atomic.Int64
	applied    atomic.Int64
}

// write makes payments until ctx ends. It ignores errors: source shows which payments have committed.
func (b *bank) write(ctx context.Context, db *sql.DB, writer int) {
	random := rand.New(rand.NewPCG(1, uint64(writer)))
	for concurrent.Sleep(ctx, 5*time.Millisecond) == nil {
		_ = b.pay(context.WithoutCancel(ctx), db, random)
	}
}

func (b *bank) pay(ctx context.Context, db *sql.DB, random *rand.Rand) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	account, cents := random.IntN(accounts), random.IntN(1_000_000)
	var version int
	err = tx.QueryRow(`UPDATE source SET version = version + 1, cents = cents + $2 WHERE account = $1 RETURNING version`, account, cents).Scan(&version)
	if err != nil {
		return err
	}
	m := message(paymentTopic, strconv.Itoa(account), strconv.Itoa(version))
	m.SetHeader("cents", []byte(strconv.Itoa(cents)))
	if err := outbox.Add(ctx, tx.ExecContext, m); err != nil {
		return err
	}
	number := b.inserts.Add(1)

	switch random.IntN(20) {
	case 0, 1:
		b.rolledBack.Add(1)
		return nil
	case 2:
		time.Sleep(2 * outbox.DefaultPollInterval) // later rows are published meanwhile
	}
	if err := tx.Commit(); err != nil {
		return err
	}
	b.committed.Add(1)
	if b.newest.Swap(number) > number {
		b.overtaken.Add(1)
	}
	return nil
}

// work applies each change to copy once, and fails the test if one arrives before its predecessor.
func (b *bank) work(ctx context.Context, f *fixture) {
	q, err := f.client.Queue(paymentTopic, "copy", client.Ordered(), client.MaxAttempts(0), client.RetryBackoff(50*time.Millisecond, time.Second))
	if err == nil {
		err = q.Work(ctx, 8, func(ctx context.Context, d *client.Delivery) error {
			cents, _ := d.Headers.Get("cents")
			var gap int
			err := f.db.QueryRowContext(ctx, `
				WITH applied AS (UPDATE copy SET version = $2, cents = cents + $3 WHERE account = $1 AND version = $2::int - 1)
				SELECT $2::int - version FROM copy WHERE account = $1`, string(d.Key), string(d.Value), string(cents)).Scan(&gap)
			if gap > 1 {
				f.Errorf("version %s of account %s arrived %d too early", d.Value, d.Key, gap-1)
			}
			if gap == 1 {
				b.applied.Add(1)
			}
			return err
		})
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		f.Errorf("the worker: %v", err)
	}
}
