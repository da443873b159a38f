//go:build unix

package outbox

import (
	"context"
	"database/sql"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/outbox"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// onePoll leaves it to a topic's own reads to find its rows.
var onePoll = outbox.RelayOptions{PollInterval: time.Hour}

// addFiller commits rows without a key.
func (f *fixture) addFiller(rows int) {
	f.exec(`INSERT INTO millrace_outbox (topic, message)
		SELECT 'sales', '{"value":"filler"}' FROM generate_series(1, $1::int)`, rows)
}

func (f *fixture) valuesWithoutFiller() []string {
	return slices.DeleteFunc(f.values("sales"), func(v string) bool { return v == "filler" })
}

// countSends returns a hook for one topic that runs actions before the messages with their numbers.
func countSends(actions map[int]func() error) func(client.Message) error {
	sends := 0
	return func(client.Message) error {
		sends++
		if action := actions[sends]; action != nil {
			return action()
		}
		return nil
	}
}

func TestOpenSnapshotMakesNoPageReadAllDeletedRows(t *testing.T) {
	t.Parallel()
	for name, refused := range map[string]int64{"plain": 0, "behind a refused row": 1} {
		t.Run(name, func(t *testing.T) {
			server, db := startPostgres(t, "fsync=off", "autovacuum=off")
			f := salesFixture(t, db)
			for range refused {
				f.addLine("sales", "malformed")
			}
			const rows = 40_000
			f.addFiller(rows)
			dump, err := db.BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
			require.NoError(t, err)
			_, err = dump.Exec(`SELECT 1`)
			require.NoError(t, err)

			f.db = connect(t, connectionString(server))
			relay, stop := f.relay(onePoll)
			system.Await(t, "all rows to be published", func() bool { return relay.Published() == rows })
			stop()
			require.NoError(t, f.db.Close()) // its sessions report their statistics
			f.db = db
			system.Await(t, "the statistics", func() bool {
				return f.count(`SELECT n_tup_del FROM pg_stat_user_tables`) == rows
			})
			visits := f.count(`SELECT sum(idx_tup_read) + (SELECT seq_tup_read FROM pg_stat_user_tables)
				FROM pg_stat_user_indexes`)
			t.Logf("%d visits for each row", visits/rows)
			require.Less(t, visits/rows, 10)
		})
	}
}

func TestLateCommitKeepsItsPlaceBehindManyPages(t *testing.T) {
	t.Parallel()
	for name, end := range map[string][2]string{
		"open":     {"SELECT 1", "COMMIT"},
		"prepared": {"PREPARE TRANSACTION 'late'", "COMMIT PREPARED 'late'"},
	} {
		t.Run(name, func(t *testing.T) {
			_, db := startPostgres(t, "fsync=off", "max_prepared_transactions=1")
			f := salesFixture(t, db)
			late, err := db.Conn(t.Context())
			require.NoError(t, err)
			defer late.Close()
			run := func(statement string) error {
				_, err := late.ExecContext(t.Context(), statement)
				return err
			}
			require.NoError(t, run("BEGIN"))
			require.NoError(t, outbox.Add(t.Context(), late.ExecContext, message("sales", "k", "1")))
			f.addFiller(6000)

			f.relayWith(f.intercepted(countSends(map[int]func() error{
				2500: func() error { return run(end[0]) },
				5500: func() error {
					if err := run(end[1]); err != nil {
						return err
					}
					return outbox.Add(t.Context(), db.ExecContext, message("sales", "k", "2"))
				},
			})), onePoll)
			system.Await(t, "both rows", func() bool { return len(f.values("sales")) == 6002 })
			require.Equal(t, []string{"1", "2"}, f.valuesWithoutFiller())
		})
	}
}

func TestRetriedRowKeepsItsPlaceBehindManyPages(t *testing.T) {
	t.Parallel()
	_, db := startPostgres(t, "fsync=off")
	f := salesFixture(t, db)
	f.addLine("sales", `{"key":"k","vaule":1}`)
	f.addFiller(5000)
	f.relayWith(f.intercepted(countSends(map[int]func() error{4500: func() error {
		_, err := db.Exec(`UPDATE millrace_outbox SET message = '{"key":"k","value":1}', refusal = NULL WHERE seq = 1;
			INSERT INTO millrace_outbox (topic, message) VALUES ('sales', '{"key":"k","value":2}')`)
		return err
	}})), onePoll)
	f.awaitRows("sales", 0, 0)
	require.Equal(t, []string{"1", "2"}, f.valuesWithoutFiller())
}

func TestNumbersThatAreUsedAgainAreFound(t *testing.T) {
	t.Parallel()
	_, db := startPostgres(t, "fsync=off")
	f := salesFixture(t, db)
	f.relay(defaults)
	restarts := []string{`TRUNCATE millrace_outbox RESTART IDENTITY`, setSequenceBack}
	for _, restart := range restarts {
		f.addFiller(4000)
		f.awaitRows("sales", 0, 0)
		f.exec(restart)
		f.relayRow(restart)
	}
	require.Len(t, f.valuesWithoutFiller(), 2)
}

// slowPolls makes it unlikely that a poll finds a row that a topic's next read would miss.
var slowPolls = outbox.RelayOptions{PollInterval: 500 * time.Millisecond}

// overtake inserts the first row of a key, and commits two later rows of no key. finish commits the first row, and then
// the key's second.
func (f *fixture) overtake() (finish func() error) {
	late, err := f.db.BeginTx(f.Context(), nil)
	require.NoError(f, err)
	require.NoError(f, outbox.Add(f.Context(), late.ExecContext, message("sales", "k", "1")))
	f.add(message("sales", "", "overtakes"), message("sales", "", "filler"))
	return func() error {
		if err := late.Commit(); err != nil {
			return err
		}
		return outbox.Add(f.Context(), f.db.ExecContext, message("sales", "k", "2"))
	}
}

// holdSend returns a client that stops before it sends a value, until release is called.
func (f *fixture) holdSend(value string) (c *client.Client, await, release func()) {
	var reached atomic.Bool
	released, release := context.WithCancel(f.Context())
	c = f.intercepted(func(m client.Message) error {
		if string(m.Value) == value {
			reached.Store(true)
			<-released.Done()
		}
		return nil
	})
	return c, func() { system.Await(f, "the send of "+value, reached.Load) }, release
}

const setSequenceBack = `SELECT setval('millrace_outbox_seq_seq', 1)`

func TestLateCommitKeepsItsPlaceAfterTheSequenceIsSetBack(t *testing.T) {
	t.Parallel()
	_, db := startPostgres(t, "fsync=off")
	f := salesFixture(t, db)
	f.addFiller(4000)
	c, awaitSend, release := f.holdSend("overtakes")
	f.relayWith(c, slowPolls)
	f.awaitRows("sales", 0, 0)

	f.exec(setSequenceBack)
	finish := f.overtake()
	awaitSend()
	require.NoError(t, finish())
	release()
	f.awaitRows("sales", 0, 0)
	require.Equal(t, []string{"overtakes", "1", "2"}, f.valuesWithoutFiller())
}

func TestFirstReadAfterTheSequenceIsSetBackBeginsAtTheStart(t *testing.T) {
	t.Parallel()
	_, db := startPostgres(t, "fsync=off")
	f := salesFixture(t, db)
	f.topic("other")
	f.addFiller(4000)
	f.add(message("sales", "", "old"))
	c, awaitSend, release := f.holdSend("old")
	f.relayWith(c, slowPolls)
	awaitSend()

	f.exec(setSequenceBack)
	finish := f.overtake()
	f.add(message("other", "", "shows that a poll has seen the later rows"))
	f.awaitRows("other", 0, 0)
	require.NoError(t, finish())
	release()
	f.awaitRows("sales", 0, 0)
	values := slices.DeleteFunc(f.valuesWithoutFiller(), func(v string) bool { return v == "overtakes" })
	require.Equal(t, []string{"old", "1", "2"}, values)
}

func TestRestartOfTheSequenceIsNoticedWithoutAPoll(t *testing.T) {
	t.Parallel()
	_, db := startPostgres(t, "fsync=off")
	f := salesFixture(t, db)
	f.addFiller(2000)
	f.add(message("sales", "", "old"))
	c, awaitSend, release := f.holdSend("old")
	f.relayWith(c, onePoll)
	awaitSend()

	f.exec(`ALTER TABLE millrace_outbox ALTER seq RESTART`)
	f.add(message("sales", "k", "1"))
	f.exec(`SELECT nextval('millrace_outbox_seq_seq') FROM generate_series(1, 3000)`) // as other topics would
	f.add(message("sales", "k", "2"))
	release()
	system.Await(t, "the last row", func() bool { return slices.Contains(f.values("sales"), "2") })
	require.Equal(t, []string{"old", "1", "2"}, f.valuesWithoutFiller())
}
