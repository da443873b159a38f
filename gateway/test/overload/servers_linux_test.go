package overload

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	adminUser     = "admin"
	adminPassword = "a-long-test-password"
	anyPort       = "127.0.0.1:0"
)

// servers are the processes of one test, each in a memory cgroup of its own.
type servers struct {
	t      *testing.T
	memory int64 // bytes of each cgroup

	all          []*system.Server
	node         *system.Server // the one that clients connect to
	gateway      *system.Server // nil if there is none; it may be node
	passwordFile string         // empty without authentication
}

// program returns a program of the directory TEST_BINARIES, or builds it.
func (s *servers) program(name string) string {
	switch dir := os.Getenv("TEST_BINARIES"); {
	case dir != "":
		return filepath.Join(dir, name)
	case name == "millrace":
		return system.Binary(s.t)
	}
	return system.Gateway(s.t)
}

func (s *servers) start(name string, args ...string) *system.Server {
	cmd, started := system.ConfinedCommand(s.t, system.Limits{Memory: s.memory}, s.program(name), args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	server := system.StartServer(s.t, cmd)
	started(server.Process)
	s.all = append(s.all, server)
	return server
}

func (s *servers) startNode(name, dir string, flags ...string) *system.Server {
	args := []string{"server", "--data-dir", dir, "--listen", system.FreeAddrs(s.t, "127.0.0.1", 1)[0], "--http", anyPort, "--api", anyPort}
	return s.start(name, append(args, flags...)...)
}

// startBroker starts a standalone broker with authentication.
func (s *servers) startBroker() {
	dir := s.t.TempDir()
	s.passwordFile = filepath.Join(s.t.TempDir(), "password")
	require.NoError(s.t, os.WriteFile(s.passwordFile, []byte(adminPassword), 0o600))
	out, err := exec.Command(s.program("millrace"), "user", "add", adminUser, "--role", "admin", "--new-password", s.passwordFile, "--data-dir", dir).CombinedOutput()
	require.NoError(s.t, err, "%s", out)
	s.node = s.startNode("millrace", dir, "--auth", "on").Ready(s.t)
}

func (s *servers) startGateway() {
	s.node = s.startNode("millrace", s.t.TempDir()).Ready(s.t)
	s.gateway = s.start("millrace-gateway", "--addr", s.node.Client, "--kafka", anyPort, "--sqs", anyPort, "--http", anyPort).Ready(s.t)
}

func (s *servers) startOneProcess() {
	s.node = s.startNode("millrace-gateway", s.t.TempDir(), "--kafka", anyPort, "--sqs", anyPort).Ready(s.t)
	s.gateway = s.node
}

func (s *servers) startCluster() {
	peers := system.FreeAddrs(s.t, "127.0.0.1", 3)
	for _, peer := range peers {
		s.node = s.startNode("millrace", s.t.TempDir(), "--peer", peer, "--join", strings.Join(peers, ","), "--cluster.bootstrap", "on")
	}
	for _, n := range s.all {
		n.Ready(s.t)
		system.Await(s.t, "a node to be in sync", func() bool {
			status, _ := s.get(n, "/syncz")
			return status == http.StatusOK
		})
	}
}

// get requests a page of a server's status listener.
func (s *servers) get(server *system.Server, path string) (status int, body string) {
	response, err := http.Get("http://" + server.HTTP + path)
	require.NoError(s.t, err, "the kernel may have killed the process")
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(s.t, err)
	return response.StatusCode, string(text)
}

// metrics returns the values of a server without the prefix of their names. Series of one name are added up.
func (s *servers) metrics(server *system.Server) map[string]int64 {
	values := map[string]int64{}
	_, text := s.get(server, "/metrics")
	for line := range strings.Lines(text) {
		var series string
		var value float64
		if _, err := fmt.Sscan(line, &series, &value); err == nil {
			name, _, _ := strings.Cut(series, "{")
			values[strings.TrimPrefix(strings.TrimPrefix(name, "millrace_"), "gateway_")] += int64(value)
		}
	}
	return values
}

// resident returns the bytes of a process that the kernel cannot reclaim.
func (s *servers) resident(server *system.Server) int64 {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", server.Cmd.Process.Pid))
	require.NoError(s.t, err, "the process has exited")
	_, rest, _ := strings.Cut(string(text), "RssAnon:")
	var kib int64
	_, err = fmt.Sscan(rest, &kib)
	require.NoError(s.t, err, "the process has exited")
	return kib << 10
}
