//go:build unix

package outbox

import (
	"database/sql"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client/outbox"
	"github.com/millrace-mq/millrace/test/testenv/freeport"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// salesFixture has an outbox in db, and a broker with the topic sales.
func salesFixture(t *testing.T, db *sql.DB) *fixture {
	b := brokertest.Start(t, brokertest.Options{Memory: true})
	f := &fixture{T: t, db: db, client: b.Client(), broker: b}
	f.createTable()
	f.topic("sales")
	return f
}

// startRelay runs the command with the connection string in a file, and returns the URL of its health.
func (f *fixture) startRelay(file string) (healthz string) {
	addr := freeport.Reserve(f.T)
	startOutbox(f.T, "relay", "--database-url-file", file, "--addr", f.broker.Addr(), "--http", addr)
	return "http://" + addr + "/healthz"
}

// relayRow commits a row, and waits until a relay has deleted it.
func (f *fixture) relayRow(value string) {
	f.Helper()
	f.add(message("sales", "k", value))
	f.awaitRows("sales", 0, 0)
}

func TestRelayFollowsASwitchover(t *testing.T) {
	t.Parallel()
	primary, db := startPostgres(t, "fsync=off")
	f := salesFixture(t, db)
	standby := primary.StartStandby(t, "fsync=off", "listen_addresses=")
	standbyDB := connect(t, connectionString(standby))
	hosts := fmt.Sprintf("host=%s,%s user=postgres", standby.Dir, primary.Dir)
	healthz := f.startRelay(writeFile(t, hosts))
	f.relayRow("1")
	awaitPage(t, healthz, 200)

	// The old primary keeps its sessions, and its table is empty.
	f.exec(`ALTER SYSTEM SET default_transaction_read_only = on`)
	f.exec(`SELECT pg_reload_conf()`)
	awaitPage(t, healthz, 503, `"database"`)

	f.db = standbyDB
	f.exec(`SELECT pg_promote()`)
	f.relayRow("2")
	awaitPage(t, healthz, 200)
	f.requireSequences("sales", 2)
}

func TestRelayOnAStandbyIsNotHealthy(t *testing.T) {
	t.Parallel()
	primary, db := startPostgres(t, "fsync=off")
	f := salesFixture(t, db)
	standby := primary.StartStandby(t, "fsync=off", "listen_addresses=")
	connect(t, connectionString(standby))
	file := writeFile(t, connectionString(standby))
	awaitPage(t, f.startRelay(file), 503, "read-only")
	output(t, startOutbox(t, "refused", "--database-url-file", file))
}

func TestRelayBehindAPoolerAbortsNoSerializableTransaction(t *testing.T) {
	t.Parallel()
	server, db := startPostgres(t, "fsync=off", "default_transaction_isolation=serializable")
	f := salesFixture(t, db)
	f.exec(`CREATE TABLE prices AS SELECT 1 AS cents`)
	pooled := "user=postgres dbname=postgres host=" + server.StartPooler(t)
	f.startRelay(writeFile(t, pooled))

	// The sale must come before the change of the price, and so before a later read of the outbox that misses its row.
	sale, err := db.Begin()
	require.NoError(t, err)
	_, err = sale.Exec(`SELECT cents FROM prices`)
	require.NoError(t, err)
	f.exec(`UPDATE prices SET cents = 2`)
	f.relayRow("1")
	require.NoError(t, outbox.Add(t.Context(), sale.ExecContext, message("sales", "k", "2")))
	require.NoError(t, sale.Commit())
	system.Await(t, "the sale", func() bool { return len(f.values("sales")) == 2 })

	f.db = connect(t, pooled+" default_query_exec_mode=exec") // it gets the session that the relay uses
	require.Zero(t, f.count(`SELECT count(*) FROM pg_settings WHERE source = 'session' AND name <> 'application_name'`))
}

func TestRefusedRowsAreListedBeyondOnePage(t *testing.T) {
	withEachDatabase(t, func(f *fixture) {
		f.exec(`WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2500)
			INSERT INTO millrace_outbox (topic, message, refusal) SELECT 'topic-' || (i % 2), '', 'empty' FROM n`)
		require.Len(f, f.refused(outbox.Filter{}), 2500)
		require.Len(f, f.refused(outbox.Filter{Topic: "topic-1"}), 1250)
	})
}

func TestRelayPassesASilentHost(t *testing.T) {
	t.Parallel()
	server, db := startPostgres(t, "fsync=off")
	f := salesFixture(t, db)
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer silent.Close()
	const libpq = "keepalives=1 keepalives_idle=30 load_balance_hosts=random gssencmode=disable"
	port := silent.Addr().(*net.TCPAddr).Port
	f.startRelay(writeFile(t, fmt.Sprintf("host=127.0.0.1,%s port=%d,5432 user=postgres %s", server.Dir, port, libpq)))
	f.relayRow("1")
}

func TestRelayReadsAChangedPassword(t *testing.T) {
	t.Parallel()
	server, db := startPostgres(t, "fsync=off")
	f := salesFixture(t, db)
	rules := "local all relay scram-sha-256\nlocal all postgres trust\n"
	require.NoError(t, os.WriteFile(filepath.Join(server.Dir, "data", "pg_hba.conf"), []byte(rules), 0o600))
	f.exec(`CREATE USER relay PASSWORD 'first'; GRANT ALL ON millrace_outbox TO relay; SELECT pg_reload_conf()`)
	login := connectionString(server) + " user=relay password="
	file := writeFile(t, login+"first")
	healthz := f.startRelay(file)
	f.relayRow("1")

	f.exec(`ALTER USER relay PASSWORD 'second'`)
	f.exec(`SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'relay'`)
	awaitPage(t, healthz, 503, "password authentication failed")
	require.NoError(t, os.WriteFile(file, []byte(login+"second"), 0o600))
	f.relayRow("2")
}

func TestAnnouncedCommitSurvivesACrash(t *testing.T) {
	t.Parallel()
	server, db := startPostgres(t, "fsync=off", "synchronous_commit=off", "wal_writer_delay=10s")
	f := salesFixture(t, db)
	f.exec(`CREATE TABLE orders (id int)`)
	f.exec(`CHECKPOINT`)
	f.relay(defaults)
	f.exec(`INSERT INTO orders VALUES (1);
		INSERT INTO millrace_outbox (topic, message) VALUES ('sales', '{"value":1}')`)
	system.Await(t, "the message", func() bool { return len(f.values("sales")) == 1 })

	server.Crash(t)
	server.Restart()
	f.db = connect(t, connectionString(server))
	require.Equal(t, 1, f.count(`SELECT count(*) FROM orders`))
}

func TestRowsArriveIntactFromAnyEncoding(t *testing.T) {
	t.Parallel()
	server, db := startPostgres(t, "fsync=off")
	for _, encoding := range []string{"LATIN1", "WIN1252", "SQL_ASCII"} {
		_, err := db.Exec(fmt.Sprintf(`CREATE DATABASE "%[1]s" ENCODING '%[1]s' TEMPLATE template0`, encoding))
		require.NoError(t, err)
		connection := connectionString(server) + " dbname=" + encoding
		f := salesFixture(t, connect(t, connection))
		f.add(message("sales", "k", "é学🙂")) // pgx converts nothing by default
		f.db = connect(t, connection+" client_encoding=UTF8")
		f.addLine("sales", `{"key":"k","value":"É»"}`)     // in LATIN1 and WIN1252, its bytes are also valid UTF-8
		f.addLine("sales", `{"value":1,"\u20ac\u3042":1}`) // its refusal quotes characters that the database lacks

		f.db = connect(t, connection)
		f.relay(defaults)
		f.awaitRows("sales", 0, 1)
		require.Equal(t, []string{"é学🙂", "É»"}, f.values("sales"), encoding)
	}
}

func TestRowsArriveIntactWhateverTheEncodingOfTheSession(t *testing.T) {
	t.Parallel()
	server, db := startPostgres(t, "fsync=off")
	f := salesFixture(t, db)
	values := []string{"café", "5 €", "FUß«"} // in LATIN1 they are invalid UTF-8, impossible, and other valid UTF-8
	for _, value := range values {
		f.addLine("sales", `{"key":"k","value":"`+value+`"}`)
	}
	f.db = connect(t, connectionString(server)+" client_encoding=LATIN1")
	f.db.SetMaxOpenConns(1)
	f.relay(defaults)
	f.awaitRows("sales", 0, 0)
	require.Equal(t, values, f.values("sales"))
	require.Equal(t, 1, f.count(`SELECT count(*) WHERE pg_client_encoding() = 'LATIN1'`), "the application may share the session")
}

func TestRowThatCannotBeConvertedIsSetAside(t *testing.T) {
	t.Parallel()
	server, db := startPostgres(t, "fsync=off")
	for encoding, want := range map[string][]string{"WIN1252": {"0é", "1é", "2é"}, "SQL_ASCII": {"0é", "1é", "Á”", "2é"}} {
		_, err := db.Exec(fmt.Sprintf(`CREATE DATABASE "%[1]s" ENCODING '%[1]s' TEMPLATE template0`, encoding))
		require.NoError(t, err)
		connection := connectionString(server) + " dbname=" + encoding
		raw := salesFixture(t, connect(t, connection)) // pgx converts nothing by default
		f := *raw
		f.db = connect(t, connection+" client_encoding=UTF8")
		f.addLine("sales", `{"key":"good","value":"0é"}`)
		raw.exec(`INSERT INTO millrace_outbox (topic, message)
			VALUES ('sales', '{"key":"bad","value":"' || convert_from('\x81', getdatabaseencoding()) || '"}')`)
		f.addLine("sales", `{"key":"bad","value":"waits behind it"}`)
		f.addLine("sales", `{"key":"good","value":"1é"}`)
		ambiguous := map[string]string{"WIN1252": "other", "SQL_ASCII": "good"}[encoding]
		raw.addLine("sales", `{"id":"as in 0.9.0","key":"`+ambiguous+`","value":"Á”"}`)
		f.addLine("sales", `{"key":"good","value":"2é"}`)

		f.relay(defaults)
		f.awaitRows("sales", 1, int64(5-len(want)))
		require.Equal(t, want, f.values("sales"), encoding)
	}
}

func TestPoolerGivesUpItsReadOnlySession(t *testing.T) {
	t.Parallel()
	server, db := startPostgres(t, "fsync=off")
	f := salesFixture(t, db)
	f.exec(`ALTER ROLE postgres SET default_transaction_read_only = on`) // only new sessions have it, and they keep it
	healthz := f.startRelay(writeFile(t, "user=postgres dbname=postgres host="+server.StartPooler(t)))
	awaitPage(t, healthz, 503, "read-only")
	f.exec(`ALTER ROLE postgres RESET default_transaction_read_only`)
	f.relayRow("1")
}

func TestMissingUpdateRightIsNamed(t *testing.T) {
	t.Parallel()
	server, db := startPostgres(t, "fsync=off")
	f := salesFixture(t, db)
	f.exec(`CREATE USER relay; GRANT SELECT, DELETE ON millrace_outbox TO relay`)
	f.add(message("sales", "k", "1"))
	restricted := *f
	restricted.db = connect(t, connectionString(server)+" user=relay")
	relay, _ := restricted.relay(defaults)
	require.ErrorContains(t, f.awaitPause(relay, "sales"), "grant the user UPDATE")
	require.Empty(t, f.values("sales"))
	f.exec(`GRANT UPDATE ON millrace_outbox TO relay`)
	f.awaitRows("sales", 0, 0)
}
