//go:build unix

package outbox

import (
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/freeport"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func writeFile(t *testing.T, text string) string {
	name := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	return name
}

func startOutbox(t *testing.T, args ...string) *system.Process {
	p := system.Start(t, exec.Command(system.Gateway(t), append([]string{"outbox"}, args...)...))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("outbox %s:\n%s", args[0], &p.Stderr)
		}
	})
	return p
}

// output returns what a command prints. It must succeed.
func output(t *testing.T, p *system.Process) string {
	t.Helper()
	require.Zero(t, p.Wait(t), "%s: %s", p.Cmd, &p.Stderr)
	return p.Stdout.String()
}

// awaitPage waits until a URL has a status and contains texts.
func awaitPage(t *testing.T, url string, status int, texts ...string) {
	t.Helper()
	system.Await(t, url+" to have "+strings.Join(texts, ", "), func() bool {
		response, err := http.Get(url)
		if err != nil {
			return false
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		matches := err == nil && response.StatusCode == status
		for _, text := range texts {
			matches = matches && strings.Contains(string(body), text)
		}
		return matches
	})
}

func TestCommandsReportAndRetry(t *testing.T) {
	t.Parallel()
	server, db := startPostgres(t, "fsync=off")
	f := &fixture{T: t, db: db}
	database := "--database-url-file=" + writeFile(t, connectionString(server)+" user=relay\n")
	brokerAddr, statusAddr := freeport.Reserve(t), freeport.Reserve(t)
	healthz, metrics := "http://"+statusAddr+"/healthz", "http://"+statusAddr+"/metrics"
	f.exec(`CREATE ROLE relay LOGIN`)

	// The relay starts before its table and its broker.
	relay := startOutbox(t, "relay", database, "--addr", brokerAddr, "--http", statusAddr, "--max-age", "1h")
	awaitPage(t, healthz, 503, `"database"`, "does not exist", `"broker"`)
	awaitPage(t, metrics, 200, "millrace_outbox_database_up 0")
	f.exec(output(t, startOutbox(t, "schema")))
	f.exec(`GRANT SELECT, UPDATE ON millrace_outbox TO relay`)
	f.add(message("sales", "", "1"), message("sales", "", strings.Repeat("2", 2000)))
	awaitPage(t, metrics, 200, "millrace_outbox_database_up 1", `waiting_rows{topic="sales"} 2`, `topic_paused{topic="sales"} 1`)

	system.Serve(t, system.Binary(t), "server", "--data-dir", t.TempDir(), "--listen", brokerAddr, "--http", "off")
	awaitPage(t, healthz, 200, "topic sales has 2 waiting rows", "UNKNOWN_TOPIC")
	f.exec(`UPDATE millrace_outbox SET created_at = now() - interval '2 hours'`)
	awaitPage(t, healthz, 503, `"age"`, "the oldest for 2h0m")
	awaitPage(t, metrics, 200, `oldest_row_age_seconds{topic="sales"} 72`, "max_age_seconds 3600")

	// It publishes nothing that it could not delete.
	var err error
	f.client, err = client.Open(t.Context(), brokerAddr)
	require.NoError(t, err)
	defer f.client.Close()
	f.topic("sales", client.TopicMaxMessageBytes(1024))
	awaitPage(t, healthz, 503, "permission denied")
	require.Empty(t, f.values("sales"))
	f.exec(`GRANT DELETE ON millrace_outbox TO relay`)
	awaitPage(t, healthz, 200, "topic sales has 1 refused row")
	awaitPage(t, metrics, 200, `waiting_rows{topic="sales"} 0`, `refused_rows{topic="sales"} 1`, "published_rows_total 1")

	require.Regexp(t, `^\{"seq":2,"topic":"sales","created_at":"\d{4}-.+Z","reason":".*TOO_LARGE.*"\}\n$`, output(t, startOutbox(t, "refused", database, "-o", "json")))
	require.Equal(t, 3, startOutbox(t, "retry", database, "--seq", "1").Wait(t))
	require.NoError(t, f.alter("sales", client.TopicMaxMessageBytes(4096)))
	relay.Stop(t)
	require.JSONEq(t, `{"retried":1}`, output(t, startOutbox(t, "retry", database, "--seq", "2", "-o", "json")))
	startOutbox(t, "relay", database, "--addr", brokerAddr)
	f.awaitRows("sales", 0, 0)
	require.Len(t, f.values("sales"), 2)
}

func TestStrictTopicIsReportedAsPaused(t *testing.T) {
	t.Parallel()
	server, db := startPostgres(t, "fsync=off")
	b := brokertest.Start(t, brokertest.Options{Memory: true})
	f := &fixture{T: t, db: db, client: b.Client()}
	f.createTable()
	f.topic("sales")
	f.addLine("sales", "malformed")
	f.add(message("sales", "", "waits"))
	statusAddr := freeport.Reserve(t)
	startOutbox(t, "relay", "--strict", "--database-url-file", writeFile(t, connectionString(server)), "--addr", b.Addr(), "--http", statusAddr)
	awaitPage(t, "http://"+statusAddr+"/healthz", 200, "is paused: row 1 was refused")
	awaitPage(t, "http://"+statusAddr+"/metrics", 200, `topic_paused{topic="sales"} 1`)
}

func TestCommandsRefuseBadArguments(t *testing.T) {
	t.Parallel()
	database := " --database-url-file=" + writeFile(t, "host="+t.TempDir())
	broker := " --addr=" + freeport.Reserve(t)
	for _, c := range []struct {
		args string
		code int
		text string
	}{
		{"schema --table Outbox", 2, "invalid table name"},
		{"schema --table a.b --dialect sqlite", 2, "no schema"},
		{"refused", 78, "MILLRACE_DATABASE_URL"},
		{"refused --database-url-file=" + writeFile(t, "host=localhost sslmode=verify-full sslrootcert="+writeFile(t, "")), 78, "TLS for the database: unable to add CA"},
		{"refused --database-url-file=" + writeFile(t, "postgres://relay:hunter2%@/shop"), 78, "connection string is invalid"},
		{"retry --seq 0" + database, 2, "--seq"},
		{"retry --topic=" + database, 2, "--topic"},
		{"relay --poll 0" + database + broker, 2, "--poll"},
		{"relay --http nonsense" + database + broker, 78, "--http"},
	} {
		p := startOutbox(t, strings.Fields(c.args)...)
		require.Equal(t, c.code, p.Wait(t), c.args)
		require.Contains(t, p.Stderr.String(), c.text)
		require.NotContains(t, p.Stderr.String(), "hunter2")
	}
}
