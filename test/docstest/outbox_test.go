//go:build clients

package docstest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/postgres"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// goOutbox is the program around the Go block of the page.
const goOutbox = `package main

import (
	"context"
	"log"
	"os"

	"github.com/jackc/pgx/v5"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/outbox"
)

func main() {
	ctx := context.Background()
	db, failed := pgx.Connect(ctx, os.Getenv("DATABASE_URL"))
	if failed != nil {
		log.Fatal(failed)
	}
	%s
	if err != nil {
		log.Fatal(err)
	}
}
`

// TestManualOutbox publishes from each language of the page. Its consumer must book each sale once, even in a replay
// after a restart of the database.
func TestManualOutbox(t *testing.T) {
	t.Parallel()
	page := documents(t)["docs/applications/outbox.md"]
	block := func(kind string) string {
		found := blocks(page, kind)
		require.Len(t, found, 1, kind)
		return found[0]
	}
	python := system.Tool(t, absolutePath(t, "bin/tools/.django/bin/python3")) // it has psycopg

	dir := t.TempDir()
	build(t, filepath.Join(dir, "bin", "millrace"))
	require.NoError(t, os.Symlink(system.Gateway(t), filepath.Join(dir, "bin", "millrace-gateway")))
	at := startBroker(t, dir, "--api", "127.0.0.1:0")
	database := postgres.Start(t, "listen_addresses=", "fsync=off")
	database.AwaitReady(t)
	start := func(command ...string) *system.Process {
		cmd := exec.Command(command[0], command[1:]...)
		cmd.Dir = dir
		cmd.Env = []string{"MILLRACE_ADDR=" + at.Client, "MILLRACE_URL=http://" + at.API, "PATH=" + dir + "/bin:" + database.Programs,
			"DATABASE_URL=postgres://postgres@/postgres?host=" + database.Dir, "PYTHONPATH=" + absolutePath(t, "client/python")}
		return system.Start(t, cmd)
	}
	run := func(command ...string) string {
		p := start(command...)
		require.Zero(t, p.Wait(t), "%s\n%s", command, &p.Stderr)
		return strings.TrimSpace(p.Stdout.String())
	}
	shell := func(script string) string { return run("bash", "-euo", "pipefail", "-c", script) }
	query := func(sql string) string { return shell(`psql "$DATABASE_URL" -Atc "` + sql + `"`) }

	shell(block("bash setup"))
	run(python, "-B", "-c", block("python outbox"))
	run(compileTypeScript(t, []string{block("ts outbox")})[0]...)
	run(buildWithPgx(t, fmt.Sprintf(goOutbox, block("go outbox"))))

	defer start("bash", "-c", block("bash relay")).Stop(t) // bash replaces itself with a single command
	defer start(python, "-B", "-c", block("python consumer")).Stop(t)
	system.Await(t, "the relay has emptied the table", func() bool { return query("SELECT count(*) FROM millrace_outbox") == "0" })
	awaitAcks := func(n int) {
		system.Await(t, "the consumer has acked the sales", func() bool {
			return strings.Count(shell("for n in 1 2 3; do millrace trace sales --key order-$n; done"), "ACKED") == n
		})
	}
	awaitAcks(3)
	database.Crash(t)
	database.Restart()
	database.AwaitReady(t)
	shell("millrace queues rewind sales accounting --to start --yes")
	awaitAcks(6)
	require.Equal(t, "250\n500\n750", query("SELECT cents FROM ledger ORDER BY cents"))
}

// buildWithPgx builds a program in the gateway's module, which has that driver.
func buildWithPgx(t *testing.T, program string) string {
	binary := filepath.Join(t.TempDir(), "program")
	require.NoError(t, os.WriteFile(binary+".go", []byte(program), 0o600))
	report, err := exec.Command("go", "-C", absolutePath(t, "gateway"), "build", "-o", binary, binary+".go").CombinedOutput()
	require.NoError(t, err, "%s", report)
	return binary
}
