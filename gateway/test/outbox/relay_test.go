//go:build unix

package outbox

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/outbox"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var defaults outbox.RelayOptions

func TestOnlyCommittedRowsArePublished(t *testing.T) {
	withEachDatabase(t, func(f *fixture) {
		f.topic("sales")
		tx, err := f.db.Begin()
		require.NoError(f, err)
		require.NoError(f, outbox.Add(f.Context(), tx.ExecContext, message("sales", "", "rolled back")))
		require.NoError(f, tx.Rollback())
		headers := []client.Header{{Name: "binary", Value: []byte{0, 0xff}}}
		f.add(client.Message{Topic: "sales", ID: "sale-1", Key: []byte("ann"), Value: []byte("\x00é"), Headers: headers, Lane: client.High})
		f.add(client.Message{Topic: "sales", Value: []byte("later"), Delay: time.Hour})
		f.addLine("sales", `{"key": "ann", "value": {"from":  "a trigger"}}`)
		require.EqualValues(f, 3, f.status("sales").Waiting)

		relay, _ := f.relay(defaults)
		f.awaitRows("sales", 0, 0)
		require.EqualValues(f, 3, relay.Published())
		require.Equal(f, []string{"\x00é", `{"from":  "a trigger"}`}, f.values("sales"))
		first := f.records("sales")[0]
		require.Equal(f, "sale-1", first.MessageID())
		require.Equal(f, client.High, first.Lane)
		require.Subset(f, first.HeaderList(), headers)
		delayed, err := f.client.ScheduleStats(f.Context(), "sales")
		require.NoError(f, err)
		require.EqualValues(f, 1, delayed.Waiting)
	})
}

func TestRowIsPublishedIfItCommitsAfterALaterOne(t *testing.T) {
	t.Parallel()
	f := postgresFixture(t)
	f.exec(`CREATE SCHEMA "user"`)
	f.table.Name = "user.order" // reserved words
	f.createTable()
	f.topic("sales")
	f.relay(defaults)
	slow, err := f.db.Begin()
	require.NoError(t, err)
	insert, err := f.table.Insert(message("sales", "", "slow"))
	require.NoError(t, err)
	_, err = slow.Exec(insert.SQL, insert.Args...)
	require.NoError(t, err)
	f.add(message("sales", "", "fast"))
	f.awaitRows("sales", 0, 0)
	require.NoError(t, slow.Commit())
	f.awaitRows("sales", 0, 0)
	require.Equal(t, []string{"fast", "slow"}, f.values("sales"))
}

func TestTwoRelaysKeepTheOrderOfEachKey(t *testing.T) {
	withEachDatabase(t, func(f *fixture) {
		f.topic("sales", client.TopicPartitions(4))
		f.add(sequences("sales", 50, 50)...)
		f.relay(defaults)
		f.relayWith(f.broker.Client(), defaults)
		f.awaitRows("sales", 0, 0)
		f.requireSequences("sales", 2500)
	})
}

func TestRowsAtFaultAreSetAsideAndCanBeRetried(t *testing.T) {
	withEachDatabase(t, func(f *fixture) {
		f.topic("sales", client.TopicMaxMessageBytes(1024), client.TopicRequireMatch(true))
		f.queue("sales", "type=sale")
		_, _, err := f.client.SetSchema(f.Context(), "sales", []byte(`{"type":"number"}`), client.SchemaEnforce)
		require.NoError(f, err)
		sale := func(fields string) { f.addLine("sales", `{"headers":{"type":"sale"},`+fields+`}`) }
		sale(`"value":1,"key":"k","id":"taken"`)
		sale(`"value":2,"key":"k","id":"taken"`)
		sale(`"value":3,"vaule":3`)
		sale(`"value":` + strings.Repeat("4", 2000))
		sale(`"value":"five"`)
		sale(`"value":6,"partition":9`)
		f.addLine("sales", `{"value":7}`)
		f.addLine("no topic", `{"value":8}`)
		sale(`"value":9,"key":"other"`)

		f.relay(defaults)
		f.awaitRows("sales", 0, 6)
		f.awaitRows("no topic", 0, 1)
		require.Equal(f, []string{"1", "9"}, f.values("sales"))
		reasons := map[int64]string{2: "ID_CONFLICT", 3: "vaule", 4: "TOO_LARGE", 5: "SCHEMA_VIOLATION", 6: "UNKNOWN_PARTITION", 7: "NO_DESTINATION", 8: "BAD_NAME"}
		rows := f.refused(outbox.Filter{})
		require.Len(f, rows, len(reasons))
		for _, row := range rows {
			require.Contains(f, row.Reason, reasons[row.Seq])
		}
		require.Len(f, f.refused(outbox.Filter{Topic: "no topic"}), 1)

		require.NoError(f, f.alter("sales", client.TopicRequireMatch(false)))
		require.Zero(f, f.retry(outbox.Filter{Topic: "other", Seq: 7}))
		require.EqualValues(f, 1, f.retry(outbox.Filter{Seq: 7}))
		f.awaitRows("sales", 0, 5)
		require.EqualValues(f, 5, f.retry(outbox.Filter{Topic: "sales"}))
		f.awaitRows("sales", 0, 5)
		require.Equal(f, []string{"1", "9", "7"}, f.values("sales"))
	})
}

func TestRefusalOfAWholeRequestSetsAsideOnlyTheRowAtFault(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales")
		messages := sequences("sales", 100, 2)
		messages[140].Value = make([]byte, 2000)
		f.add(messages...)
		// The limit falls within a page. The producer still knows the old one, so it leaves the refusal to the broker.
		var sends atomic.Int32
		f.relayWith(f.intercepted(func(client.Message) error {
			if sends.Add(1) == 101 {
				return f.alter("sales", client.TopicMaxMessageBytes(1024))
			}
			return nil
		}), defaults)
		f.awaitRows("sales", 0, 1)
		require.EqualValues(f, 141, f.refused(outbox.Filter{})[0].Seq)
		f.requireSequences("sales", 199)
	})
}

func TestRowsAreJudgedByTheCurrentSettings(t *testing.T) {
	large := strings.Repeat("2", 2000)
	for name, c := range map[string]struct {
		line          string
		before, after client.TopicOption
	}{
		"size":          {`{"value":` + large + `}`, client.TopicMaxMessageBytes(1024), client.TopicMaxMessageBytes(4096)},
		"partitions":    {`{"value":1,"partition":1}`, client.TopicPartitions(1), client.TopicPartitions(2)},
		"require_match": {`{"value":1}`, client.TopicRequireMatch(true), client.TopicRequireMatch(false)},
	} {
		t.Run(name, func(t *testing.T) {
			withSQLite(t, func(f *fixture) {
				f.topic("sales", c.before)
				f.queue("sales", "type=sale")
				f.addLine("sales", c.line)
				f.relay(defaults)
				f.awaitRows("sales", 0, 1)

				require.NoError(f, f.alter("sales", c.after))
				f.retry(outbox.Filter{})
				f.addLine("sales", c.line)
				pass(time.Second)
				require.Empty(f, f.refused(outbox.Filter{}))
				require.Len(f, f.values("sales"), 2)
			})
		})
	}
}

func TestRowKeepsItsPlaceWhileTheSizeLimitIsReadAgain(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales", client.TopicMaxMessageBytes(1024))
		f.add(message("sales", "k", "1"))
		f.relay(defaults)
		f.awaitRows("sales", 0, 0)
		require.NoError(f, f.alter("sales", client.TopicMaxMessageBytes(4096)))
		allowed := strings.Repeat("2", 2000)
		f.add(message("sales", "k", allowed), message("sales", "k", strings.Repeat("3", 5000)), message("sales", "k", "4"))
		f.awaitRows("sales", 1, 1)
		require.Equal(f, []string{"1", allowed}, f.values("sales"))
	})
}

func TestTopicThatIsRecreatedWithFewerPartitionsRefusesNoRow(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales", client.TopicPartitions(4))
		f.add(sequences("sales", 20, 1)...)
		f.relay(defaults)
		f.awaitRows("sales", 0, 0)
		require.NoError(f, f.client.DeleteTopic(f.Context(), "sales"))
		f.topic("sales", client.TopicPartitions(2))
		f.add(sequences("sales", 20, 2)...)
		f.awaitRows("sales", 0, 0)
		f.requireSequences("sales", 40)
	})
}

func TestRefusedRowHoldsBackOnlyItsKey(t *testing.T) {
	withEachDatabase(t, func(f *fixture) {
		f.topic("sales", client.TopicMaxMessageBytes(1024))
		f.add(message("sales", "large", strings.Repeat("x", 2000)), message("sales", "large", "after the large"))
		f.addLine("sales", `{"key":"typo","value":1,"vaule":1}`)
		const held = 1100 // more than a page
		f.add(slices.Repeat([]client.Message{message("sales", "typo", "after the typo")}, held)...)
		f.add(message("sales", "other", "passes"))
		f.relay(defaults)
		f.awaitRows("sales", held+1, 2)

		f.relayWith(f.broker.Client(), defaults) // it knows of the refusals only from the table
		f.add(message("sales", "large", "last"), message("sales", "other", "passes too"))
		f.awaitRows("sales", held+2, 2)
		require.Equal(f, []string{"passes", "passes too"}, f.values("sales"))

		f.exec(`UPDATE millrace_outbox SET message = '{"key":"large","value":"corrected"}' WHERE seq = 1`)
		f.retry(outbox.Filter{Seq: 1})
		f.awaitRows("sales", held, 1)
		require.Equal(f, []string{"corrected", "after the large", "last"}, f.values("sales")[2:])

		f.exec(`DELETE FROM millrace_outbox WHERE refusal IS NOT NULL`)
		f.awaitRows("sales", 0, 0)
		require.Len(f, f.values("sales"), 5+held)
	})
}

func TestTooManyHeldRowsPauseTheirTopic(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales")
		f.addLine("sales", `{"key":"k"}`)
		f.exec(`WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 21000)
			INSERT INTO millrace_outbox (topic, message) SELECT 'sales', '{"key":"k","value":1}' FROM n`)
		relay, _ := f.relay(defaults)
		require.ErrorContains(f, f.awaitPause(relay, "sales"), "more than 20000 rows were refused or wait")
	})
}

func TestStrictStopsOnlyTheTopicOfARefusedRow(t *testing.T) {
	withEachDatabase(t, func(f *fixture) {
		f.topic("sales", client.TopicMaxMessageBytes(1024))
		f.topic("other")
		f.add(message("sales", "k", "1"), message("sales", "k", strings.Repeat("x", 2000)), message("sales", "k", "3"))
		relay, _ := f.relay(outbox.RelayOptions{Strict: true})
		f.awaitRows("sales", 1, 1)
		require.ErrorContains(f, f.awaitPause(relay, "sales"), "row 2 was refused")
		for range 2 { // each takes a poll
			f.add(message("other", "", "passes"))
			f.awaitRows("other", 0, 0)
		}
		require.Equal(f, []string{"1"}, f.values("sales"))

		f.exec(`UPDATE millrace_outbox SET message = '{"key":"k","value":2}' WHERE seq = 2`)
		f.retry(outbox.Filter{})
		f.awaitRows("sales", 0, 0)
		f.requireSequences("sales", 3)
		system.Await(f, "the pause to end", func() bool { return relay.Paused("sales") == nil })
	})
}

func TestUnavailableTopicsHoldBackNoOther(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("full", client.TopicMaxBacklog(1))
		f.queue("full", "")
		f.topic("forgetful", client.TopicIDWindow(time.Second))
		f.topic("unsafe", client.TopicReplicaAck(protocol.ReplicaAckLeader))
		f.topic("queueless", client.TopicRequireSubscription(true))
		f.topic("healthy")
		reasons := map[string]string{"missing": "UNKNOWN_TOPIC", "full": "backlog", "forgetful": "id_window", "unsafe": "replica_ack", "queueless": "NO_DESTINATION"}
		const rows = 1100 // more than a page
		for topic := range reasons {
			f.add(sequences(topic, rows/2, 2)...)
		}
		relay, _ := f.relay(defaults)
		for range 5 {
			f.add(message("healthy", "", "passes"))
			pass(time.Second)
			require.Zero(f, f.status("healthy").Waiting)
			pass(20 * time.Second)
		}
		for topic, reason := range reasons {
			require.ErrorContains(f, relay.Paused(topic), reason)
			require.NotZero(f, f.status(topic).Waiting, topic)
		}
		require.Empty(f, f.refused(outbox.Filter{}))
		_, err := f.client.DescribeTopic(f.Context(), "missing")
		require.ErrorIs(f, err, protocol.UnknownTopic)

		f.topic("missing")
		f.queue("queueless", "")
		require.NoError(f, f.alter("full", client.TopicMaxBacklog(10*rows)))
		require.NoError(f, f.alter("forgetful", client.TopicIDWindow(time.Minute)))
		require.NoError(f, f.alter("unsafe", client.TopicReplicaAck(protocol.ReplicaAckQuorum)))
		for topic := range reasons {
			f.awaitRows(topic, 0, 0)
			f.requireSequences(topic, rows)
		}
	})
}

func TestOutageOfTheBrokerUsesUpNothing(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales")
		relay, _ := f.relay(defaults)
		messages := sequences("sales", 5, 4)
		f.add(messages[:5]...)
		f.awaitRows("sales", 0, 0)
		f.broker.Stop()
		f.add(messages[5:]...)
		pass(15 * time.Minute)
		require.Error(f, relay.Paused("sales"))
		f.awaitRows("sales", 15, 0)
		f.broker.Resume()
		f.awaitRows("sales", 0, 0)
		f.requireSequences("sales", 20)
	})
}

// failDeletes makes the deletion of rows fail until the returned function is called.
func (f *fixture) failDeletes() (repair func()) {
	f.exec(`CREATE TRIGGER broken BEFORE DELETE ON millrace_outbox BEGIN SELECT raise(FAIL, 'the disk has failed'); END`)
	return func() { f.exec(`DROP TRIGGER broken`) }
}

func TestRowsThatCannotBeDeletedAreStoredOnce(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales", client.TopicIDWindow(time.Minute))
		f.add(message("sales", "k", "1"))
		f.addLine("sales", `{"key":"k","value":2}`) // without an ID
		repair := f.failDeletes()
		first, stop := f.relay(defaults)
		require.ErrorContains(f, f.awaitPause(first, "sales"), "the disk has failed")
		stop()

		f.relay(defaults)
		pass(3 * time.Minute) // the broker forgets the IDs
		repair()
		f.awaitRows("sales", 0, 0)
		f.requireSequences("sales", 2)
	})
}

func TestRowSecurityIsAnError(t *testing.T) {
	t.Parallel()
	server, db := startPostgres(t, "fsync=off")
	admin := &fixture{T: t, db: db}
	admin.createTable()
	admin.exec(`CREATE ROLE relay LOGIN;
		GRANT SELECT, UPDATE, DELETE ON millrace_outbox TO relay;
		ALTER TABLE millrace_outbox ENABLE ROW LEVEL SECURITY`)
	admin.add(message("sales", "k", "1"))

	restricted, err := sql.Open("pgx", connectionString(server)+" user=relay")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, restricted.Close()) })
	b := brokertest.Start(t, brokertest.Options{Memory: true})
	f := &fixture{T: t, db: restricted, client: b.Client(), broker: b}
	f.topic("sales")
	requireErrors := func() {
		const text = "BYPASSRLS"
		relay, stop := f.relay(defaults)
		defer stop()
		require.ErrorContains(t, f.awaitPause(relay, "sales"), text)
		require.Empty(t, f.values("sales"))
		_, err := f.table.Status(t.Context(), f.db)
		require.ErrorContains(t, err, text)
		_, err = f.table.Retry(t.Context(), f.db, outbox.Filter{})
		require.ErrorContains(t, err, text)
		var listErr error
		for _, err := range f.table.Refused(t.Context(), f.db, outbox.Filter{}) {
			listErr = err
		}
		require.ErrorContains(t, listErr, text)
	}
	requireErrors() // the table looks empty
	admin.exec(`CREATE POLICY readable ON millrace_outbox FOR SELECT USING (true)`)
	requireErrors() // DELETE would remove nothing

	// Security that begins between publishing and deleting must not make the relay forget that it has published the row.
	admin.exec(`DROP POLICY readable ON millrace_outbox; ALTER TABLE millrace_outbox DISABLE ROW LEVEL SECURITY`)
	relay, _ := f.relayWith(f.intercepted(func(client.Message) error {
		_, err := db.Exec(`ALTER TABLE millrace_outbox ENABLE ROW LEVEL SECURITY`)
		return err
	}), defaults)
	require.ErrorContains(t, f.awaitPause(relay, "sales"), "BYPASSRLS")

	admin.exec(`ALTER ROLE relay BYPASSRLS`)
	admin.awaitRows("sales", 0, 0)
	require.EqualValues(t, 1, relay.Published())
	f.requireSequences("sales", 1)
}

func TestReadOnlyConnectionsAreReplaced(t *testing.T) {
	t.Parallel()
	server, db := startPostgres(t, "fsync=off")
	admin := &fixture{T: t, db: db}
	admin.createTable()
	admin.exec(`CREATE ROLE relay LOGIN;
		GRANT SELECT, UPDATE, DELETE ON millrace_outbox TO relay;
		ALTER ROLE relay SET default_transaction_read_only = on`)
	admin.add(message("sales", "k", "1"))

	readOnly, err := sql.Open("pgx", connectionString(server)+" user=relay")
	require.NoError(t, err)
	readOnly.SetMaxOpenConns(1) // so that the pool never opens a second one by chance
	t.Cleanup(func() { require.NoError(t, readOnly.Close()) })
	f := &fixture{T: t, db: readOnly, client: brokertest.Start(t, brokertest.Options{Memory: true}).Client()}
	f.topic("sales")
	relay, _ := f.relay(defaults)
	require.ErrorContains(t, f.awaitPause(relay, "sales"), "read-only")

	admin.exec(`ALTER ROLE relay RESET default_transaction_read_only`) // open connections keep the setting
	admin.awaitRows("sales", 0, 0)
	f.requireSequences("sales", 1)
}

func TestFailedWriteKeepsADatabaseInMemory(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		db, err := sql.Open("sqlite", ":memory:")
		require.NoError(f, err)
		db.SetMaxOpenConns(1)
		f.Cleanup(func() { require.NoError(f, db.Close()) })
		f.db = db
		f.createTable()
		f.topic("sales")
		f.add(message("sales", "k", "1"))
		repair := f.failDeletes()
		relay, _ := f.relay(defaults)
		require.ErrorContains(f, f.awaitPause(relay, "sales"), "the disk has failed")
		repair()
		f.awaitRows("sales", 0, 0)
	})
}

func TestMissingTopicNamesTheCommandThatCreatesIt(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("deleted")
		f.add(message("deleted", "", "published"))
		var log strings.Builder
		_, stop := f.relay(outbox.RelayOptions{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		f.awaitRows("deleted", 0, 0)
		require.NoError(f, f.client.DeleteTopic(f.Context(), "deleted"))
		f.add(message("deleted", "", "waits"), message("missing", "", "waits"))
		pass(30 * time.Second)
		stop()
		require.Contains(f, log.String(), "millrace topics create deleted")
		require.Contains(f, log.String(), "millrace topics create missing")
		require.NotContains(f, log.String(), "auto_create")
	})
}

func TestMissingTableHasAHint(t *testing.T) {
	t.Parallel()
	f := postgresFixture(t)
	for _, f.table.Name = range []string{"missing", "missing.outbox"} {
		relay, stop := f.relay(defaults)
		_, statusErr := f.table.Status(t.Context(), f.db)
		for _, err := range []error{f.awaitPause(relay, "sales"), statusErr} {
			require.Regexp(t, "does not exist.*outbox schema.*search_path.*USAGE", err)
		}
		stop()
	}
}

// ignore makes the database skip statements of a kind without an error, until the returned function is called.
func (f *fixture) ignore(statement string) (repair func()) {
	if f.table.Dialect == outbox.SQLite {
		f.exec(`CREATE TRIGGER skip BEFORE ` + statement + ` ON millrace_outbox BEGIN SELECT raise(IGNORE); END`)
		return func() { f.exec(`DROP TRIGGER skip`) }
	}
	f.exec(`CREATE RULE skip AS ON ` + statement + ` TO millrace_outbox DO INSTEAD NOTHING`)
	return func() { f.exec(`DROP RULE skip ON millrace_outbox`) }
}

func TestStatementWithoutEffectPausesTheTopic(t *testing.T) {
	withEachDatabase(t, func(f *fixture) {
		f.topic("sales")
		f.topic("other")
		f.add(message("sales", "k", "1"))
		repair := f.ignore("DELETE")
		relay, stop := f.relay(defaults)
		require.ErrorContains(f, f.awaitPause(relay, "sales"), "deleting published rows: the statement left rows")
		repair()
		f.awaitRows("sales", 0, 0)
		require.EqualValues(f, 1, relay.Published())
		stop()

		f.addLine("other", "malformed")
		repair = f.ignore("UPDATE")
		relay, _ = f.relay(defaults)
		require.ErrorContains(f, f.awaitPause(relay, "other"), "setting rows aside: the statement left rows")
		repair()
		f.awaitRows("other", 0, 1)
	})
}

func TestBrokerInMemoryCausesOneWarning(t *testing.T) {
	warnings := func(f *fixture) int {
		var log strings.Builder
		_, stop := f.relay(outbox.RelayOptions{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		for _, topic := range []string{"sales", "other"} {
			f.topic(topic)
			f.add(sequences(topic, 2, 2)...)
			f.awaitRows(topic, 0, 0)
		}
		stop()
		return strings.Count(log.String(), "only in memory")
	}
	withSQLite(t, func(f *fixture) { require.Zero(f, warnings(f)) }) // its broker has a simulated disk
	synctest.Test(t, func(t *testing.T) {
		memory, err := vfs.Volatile(256 << 20)
		require.NoError(t, err)
		b := brokertest.Start(t, brokertest.Options{Memory: true, Pipe: true, Broker: func(o *broker.Options) { o.FS = memory }})
		require.Equal(t, 1, warnings(sqliteFixture(t, b.Client())))
	})
}

func TestNewRowWithTheNumberOfAPublishedOneIsNotDeleted(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales")
		f.exec(`INSERT INTO millrace_outbox VALUES (1, 'sales', '{"value":"old"}', '2020-01-01T00:00:00Z', NULL)`)
		repair := f.failDeletes()
		relay, _ := f.relay(defaults)
		require.Error(f, f.awaitPause(relay, "sales"))
		// The database fails over to a replica that lacks the row.
		f.exec(`UPDATE millrace_outbox SET message = '{"value":"new"}', created_at = '2020-01-01T00:00:01Z'`)
		repair()
		f.awaitRows("sales", 0, 0)
		require.Equal(f, []string{"old", "new"}, f.values("sales"))
	})
}

// intercepted returns a client that calls hook before it sends a message.
func (f *fixture) intercepted(hook func(client.Message) error) *client.Client {
	return f.broker.Client(client.InterceptSends(func(_ context.Context, m client.Message) (client.Message, error) { return m, hook(m) }))
}

func TestLaterRowsOfAKeyWaitForOneThatFailed(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales")
		f.add(sequences("sales", 3, 20)...)
		var sends atomic.Int32
		f.relayWith(f.intercepted(func(client.Message) error {
			if sends.Add(1)%7 == 0 {
				return protocol.UnknownOutcome
			}
			return nil
		}), defaults)
		f.awaitRows("sales", 0, 0)
		f.requireSequences("sales", 60)
	})
}

func TestStalledRelayDiscardsItsPage(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales")
		f.add(sequences("sales", 10, 1)...)
		var sends atomic.Int32
		f.relayWith(f.intercepted(func(client.Message) error {
			if sends.Add(1) == 1 {
				time.Sleep(31 * time.Second)
			}
			return nil
		}), defaults)
		pass(time.Second)
		f.relay(defaults) // publishes and deletes the rows meanwhile
		pass(time.Minute)
		require.EqualValues(f, 1, sends.Load())
		f.requireSequences("sales", 10)
	})
}

func TestStopFinishesTheRowsInFlight(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales")
		f.add(message("sales", "k", "1"))
		_, stop := f.relayWith(f.intercepted(func(client.Message) error {
			time.Sleep(2 * time.Second)
			return nil
		}), defaults)
		pass(time.Second)
		stop()
		require.Zero(f, f.status("sales").Waiting)
		f.requireSequences("sales", 1)
	})
}

func TestStopKeepsARowThatTheBrokerHasNotAnswered(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales")
		f.add(message("sales", "k", "1"))
		relay, stop := f.relay(defaults)
		f.awaitRows("sales", 0, 0)
		f.broker.Stop()
		f.add(message("sales", "k", "2"))
		pass(time.Second) // the relay has sent the row, and waits for the answer
		stop()
		require.EqualValues(f, 1, relay.Published())
		require.EqualValues(f, 1, f.status("sales").Waiting)
	})
}

func TestPageIsLimitedInBytes(t *testing.T) {
	withEachDatabase(t, func(f *fixture) {
		f.topic("sales")
		for range 20 {
			f.add(message("sales", "", strings.Repeat("x", 900<<10)))
		}
		rowsAtSend := make(chan int64, 20)
		f.relayWith(f.intercepted(func(client.Message) error {
			var rows int64
			err := f.db.QueryRow(`SELECT count(*) FROM millrace_outbox`).Scan(&rows)
			rowsAtSend <- rows
			return err
		}), defaults)
		for sent := range 20 { // four rows fit into 4 MiB, and a page is deleted at once
			require.EqualValues(f, 20-sent/4*4, <-rowsAtSend)
		}
		f.awaitRows("sales", 0, 0)
	})
}

func TestPartitionsCanBeAddedWhileRowsArrive(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		f.topic("sales", client.TopicPartitions(2))
		f.relay(defaults)
		var want []string
		arrive := func(seconds int) {
			for range seconds {
				want = append(want, fmt.Sprint(len(want)))
				f.add(message("sales", want[len(want)-1], want[len(want)-1]))
				pass(time.Second)
			}
		}
		arrive(10)
		require.NoError(f, f.alter("sales", client.TopicPartitions(8)))
		arrive(60)
		arrive(10)
		f.awaitRows("sales", 0, 0)
		require.ElementsMatch(f, want, f.values("sales"))
		used := map[uint32]bool{}
		for _, r := range f.records("sales") {
			used[r.Partition] = true
		}
		require.Len(f, used, 8)
	})
}

func TestRelayIsUnhealthyWhileTheDatabaseDoesNotAnswer(t *testing.T) {
	withSQLite(t, func(f *fixture) {
		relay, _ := f.relay(defaults)
		pass(time.Minute)
		require.NoError(f, relay.Paused(""))
		f.db.SetMaxOpenConns(1)
		only, err := f.db.Conn(f.Context())
		require.NoError(f, err)
		pass(10 * time.Second)
		require.ErrorContains(f, relay.Paused(""), "has not answered")
		require.NoError(f, only.Close())
		pass(time.Second)
		require.NoError(f, relay.Paused(""))
	})
}

func TestRowsStayUntilAMajorityHasThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := clustertest.Start(t)
		f := sqliteFixture(t, cluster.Client())
		f.topic("sales")
		f.relay(defaults)
		messages := sequences("sales", 5, 4)
		f.add(messages[:5]...)
		f.awaitRows("sales", 0, 0)

		leader := cluster.Leader("sales", 0)
		followers := cluster.Others(leader)
		for _, n := range followers {
			n.Kill()
		}
		f.add(messages[5:]...)
		pass(time.Minute)
		f.awaitRows("sales", 15, 0)
		leader.Kill()
		for _, n := range followers {
			n.Start()
		}
		f.awaitRows("sales", 0, 0)
		f.requireSequences("sales", 20)
	})
}

func TestBurstIsDrainedWithoutStatistics(t *testing.T) {
	t.Parallel()
	f := postgresFixture(t)
	f.topic("sales")
	const rows = 100_000 // a smaller table gets other plans
	f.exec(`ALTER TABLE millrace_outbox SET (autovacuum_enabled = off)`)
	f.exec(`INSERT INTO millrace_outbox (topic, message) SELECT 'sales', $2 FROM generate_series(1, $1::int)`, rows, `{"value":"`+strings.Repeat("x", 140)+`"}`)
	f.relay(defaults)
	system.Await(t, "all rows to be deleted", func() bool { return f.count(`SELECT n_tup_del FROM pg_stat_user_tables`) == rows })
	visits := f.count(`SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables`)
	require.Less(t, visits/rows, 6, "a statement reads the whole backlog for each page")
}
