package main

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/millrace-mq/millrace/test/testenv/freeport"
	"github.com/millrace-mq/millrace/test/testenv/postgres"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// TestMain lets the test binary act as the service, so that the test can start it as a process.
// After a clean stop, it prints the names of its spans.
func TestMain(m *testing.M) {
	if os.Getenv("TEST_RUN_MAIN") != "" {
		spans := tracetest.NewSpanRecorder()
		otel.SetTracerProvider(trace.NewTracerProvider(trace.WithSpanProcessor(spans)))
		main()
		for _, span := range spans.Ended() {
			fmt.Println(span.Name())
		}
		return
	}
	m.Run()
}

// cluster is three nodes with TLS and authentication, from the files of millrace cluster prepare.
type cluster struct {
	t       *testing.T
	dir     string
	addrs   string // for clients
	configs []string
	nodes   []*system.Server
}

func startCluster(t *testing.T) *cluster {
	c := &cluster{t: t, dir: filepath.Join(t.TempDir(), "cluster")}
	hosts := []string{"127.0.0.2", "127.0.0.3", "127.0.0.4"} // replaced below with free ports of 127.0.0.1
	c.cli(append([]string{"cluster", "prepare", "--name", "127.0.0.1", c.dir}, hosts...)...)

	var freePorts, addrs []string
	for _, host := range hosts {
		addr := freeport.Reserve(t)
		addrs = append(addrs, addr)
		freePorts = append(freePorts, host+":7654", addr, host+":7656", freeport.Reserve(t))
	}
	c.addrs = strings.Join(addrs, ",")
	for _, host := range hosts {
		dir := filepath.Join(c.dir, "nodes", host)
		file := filepath.Join(dir, "millrace.conf")
		config := strings.NewReplacer(freePorts...).Replace(readFile(t, file))
		config = strings.NewReplacer("/etc/millrace", dir, "/var/lib/millrace", t.TempDir()).Replace(config)
		require.NoError(t, os.WriteFile(file, []byte(config), 0o600))
		c.configs = append(c.configs, file)
		c.nodes = append(c.nodes, c.startNode(file))
	}
	c.awaitNodes()
	return c
}

func (c *cluster) startNode(config string) *system.Server {
	cmd := exec.Command(system.Binary(c.t), "server", "--config", config, "--http", "127.0.0.1:0", "--api", "off")
	return system.StartServer(c.t, cmd)
}

// awaitNodes returns when every node has caught up.
func (c *cluster) awaitNodes() {
	for _, node := range c.nodes {
		url := "http://" + node.Ready(c.t).HTTP + "/syncz"
		system.Await(c.t, url, func() bool {
			response, err := http.Get(url)
			if err != nil {
				return false
			}
			defer response.Body.Close()
			return response.StatusCode == http.StatusOK
		})
	}
}

func (c *cluster) caFile() string { return filepath.Join(c.dir, "client", "ca.crt") }

// cli runs a command as the admin, and returns its output.
func (c *cluster) cli(args ...string) string {
	c.t.Helper()
	cmd := exec.Command(system.Binary(c.t), args...)
	cmd.Env = []string{
		"MILLRACE_ADDR=" + c.addrs, "MILLRACE_TLS_CA=" + c.caFile(),
		"MILLRACE_USER=admin", "MILLRACE_PASSWORD_FILE=" + filepath.Join(c.dir, "client", "admin-password"),
	}
	p := system.Start(c.t, cmd)
	require.Zero(c.t, p.Wait(c.t), "%s: %s", args, &p.Stderr)
	return p.Stdout.String()
}

// login adds a user, and returns the environment with which it connects.
func (c *cluster) login(user, role string) map[string]string {
	c.cli("user", "add", user, "--role", role)
	token := c.cli("user", "token", user)
	return map[string]string{
		"MILLRACE_ADDR":   c.addrs,
		"MILLRACE_TLS_CA": c.caFile(),
		"MILLRACE_TOKEN":  strings.TrimSpace(token),
	}
}

// startPostgres starts a server with the service's tables. It listens only on a Unix socket.
func startPostgres(t *testing.T) *pgxpool.Pool {
	server := postgres.Start(t, "listen_addresses=", "port=5432") // the port only names the socket
	server.AwaitReady(t)
	db, err := pgxpool.New(t.Context(), fmt.Sprintf("host=%s port=5432 user=postgres dbname=postgres", server.Dir))
	require.NoError(t, err)
	t.Cleanup(db.Close)
	_, err = db.Exec(t.Context(), readFile(t, "schema.sql"))
	require.NoError(t, err)
	return db
}

// startMember starts one instance of the service.
func startMember(t *testing.T, db *pgxpool.Pool, login map[string]string) *system.Process {
	self, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.Command(self)
	cmd.Env = []string{"TEST_RUN_MAIN=1", "DATABASE_URL=" + db.Config().ConnString()}
	for name, value := range login {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	member := system.Start(t, cmd)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("member %d:\n%s", cmd.Process.Pid, &member.Stderr)
		}
	})
	return member
}

func readFile(t *testing.T, name string) string {
	text, err := os.ReadFile(name)
	require.NoError(t, err)
	return string(text)
}
