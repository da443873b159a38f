package main

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/postgres"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// TestMain lets the test binary act as the command, so that the test can start it as a process.
func TestMain(m *testing.M) {
	if os.Getenv("TEST_RUN_MAIN") != "" {
		main()
		return
	}
	m.Run()
}

// servers are a PostgreSQL server and a broker that run until the test ends.
type servers struct {
	t      *testing.T
	db     *pgxpool.Pool
	client *client.Client
	env    []string // points the command at both
}

func startServers(t *testing.T) *servers {
	db := startPostgres(t)
	addr := startBroker(t)
	c, err := client.Open(t.Context(), addr)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return &servers{t, db, c, []string{"TEST_RUN_MAIN=1", "DATABASE_URL=" + db.Config().ConnString(), "MILLRACE_ADDR=" + addr}}
}

func (s *servers) start(args ...string) *system.Process {
	self, err := os.Executable()
	require.NoError(s.t, err)
	cmd := exec.Command(self, args...)
	cmd.Env = s.env
	return system.Start(s.t, cmd)
}

// run runs a command that must succeed.
func (s *servers) run(args ...string) {
	s.t.Helper()
	p := s.start(args...)
	require.Zero(s.t, p.Wait(s.t), "%s", &p.Stderr)
}

// crash runs a command until SIGKILL ends it at its crash point.
func (s *servers) crash(command string) {
	s.t.Helper()
	p := s.start("-crash", command)
	p.Wait(s.t)
	require.Equal(s.t, syscall.SIGKILL, p.Cmd.ProcessState.Sys().(syscall.WaitStatus).Signal(), "%s", &p.Stderr)
}

// runUntil runs a command until done is true, and stops it with SIGTERM.
func (s *servers) runUntil(command string, done func() bool) {
	s.t.Helper()
	p := s.start(command)
	await(s.t, p, done)
	p.Signal(s.t, syscall.SIGTERM)
	require.Zero(s.t, p.Wait(s.t), "%s", &p.Stderr)
}

// count returns the number that a query selects.
func (s *servers) count(query string) (n int) {
	s.t.Helper()
	require.NoError(s.t, s.db.QueryRow(s.t.Context(), query).Scan(&n))
	return n
}

func (s *servers) queue() protocol.SubscriptionInfo {
	s.t.Helper()
	info, err := s.client.DescribeSubscription(s.t.Context(), topic, "billing")
	require.NoError(s.t, err)
	return info
}

// await waits until the process has made done true.
func await(t *testing.T, p *system.Process, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(system.Patience); !done(); time.Sleep(5 * system.Poll) {
		require.False(t, p.Exited(), "%s exited:\n%s", p.Cmd, &p.Stderr)
		require.True(t, time.Now().Before(deadline), "%s is stuck:\n%s", p.Cmd, &p.Stderr)
	}
}

func startBroker(t *testing.T) (addr string) {
	return system.Serve(t, system.Binary(t), "server", "--data-dir", t.TempDir(), "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0").Client
}

// startPostgres starts a server that listens only on a Unix socket in its own temporary directory.
func startPostgres(t *testing.T) *pgxpool.Pool {
	server := postgres.Start(t, "listen_addresses=", "port=5432") // the port only names the socket
	db, err := pgxpool.New(t.Context(), fmt.Sprintf("host=%s port=5432 user=postgres dbname=postgres", server.Dir))
	require.NoError(t, err)
	t.Cleanup(db.Close)
	await(t, server.Process, func() bool { return db.Ping(t.Context()) == nil })
	return db
}
