package overload

import (
	"fmt"
	"io"
	"net/http"
	"os"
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

func (s *servers) start(program string, args ...string) *system.Server {
	cmd, started := system.ConfinedCommand(s.t, system.Limits{Memory: s.memory}, program, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	server := system.StartServer(s.t, cmd)
	started(server.Process)
	s.all = append(s.all, server)
	return server
}

// startNodes starts brokers that have the HTTP API.
func (s *servers) startNodes(program string, o system.ClusterOptions) {
	o.Program, o.Run, o.API = s.program(program), s.start, true
	nodes := system.StartCluster(s.t, o)
	s.node = nodes[len(nodes)-1].Server
}

// startBroker starts a standalone broker with authentication.
func (s *servers) startBroker() {
	s.passwordFile = system.SecretFile(s.t, adminPassword)
	s.startNodes("millrace", system.ClusterOptions{Nodes: 1, AdminPasswordFile: s.passwordFile})
}

func (s *servers) startGateway() {
	s.startNodes("millrace", system.ClusterOptions{Nodes: 1})
	s.gateway = s.start(s.program("millrace-gateway"), "--addr", s.node.Client, "--kafka", anyPort, "--sqs", anyPort, "--http", anyPort).Ready(s.t)
}

func (s *servers) startOneProcess() {
	s.startNodes("millrace-gateway", system.ClusterOptions{Nodes: 1, Flags: []string{"--kafka", anyPort, "--sqs", anyPort}})
	s.gateway = s.node
}

func (s *servers) startCluster() { s.startNodes("millrace", system.ClusterOptions{Nodes: 3}) }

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
