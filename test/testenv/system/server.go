package system

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/millrace-mq/millrace/test/testenv/freeport"
)

// Ports is the content of the port file of a broker or gateway.
type Ports struct {
	Client, Peer, HTTP, API, Kafka, SQS string
	PID                                 int
	Nodes                               []Ports // of dev --nodes
}

// Clients returns the client address, or those of all nodes separated by commas.
func (p Ports) Clients() string {
	list := p.Client
	for _, n := range p.Nodes {
		list += "," + n.Client
	}
	return strings.TrimPrefix(list, ",")
}

// Server is a running broker or gateway.
type Server struct {
	*Process
	Ports    // set by Ready
	PortFile string
}

// StartServer is Start for a command that accepts --port-file. A failed test logs the end of the server's log.
func StartServer(t testing.TB, cmd *exec.Cmd) *Server {
	t.Helper()
	s := &Server{PortFile: filepath.Join(t.TempDir(), "ports")}
	cmd.Args = append(cmd.Args, "--port-file", s.PortFile)
	s.Process = Start(t, cmd)
	t.Cleanup(func() {
		if t.Failed() {
			log := s.Stderr.String()
			t.Logf("%s:\n%s", cmd, log[max(0, len(log)-16<<10):])
		}
	})
	return s
}

// Ready waits until the server listens, and returns it.
func (s *Server) Ready(t testing.TB) *Server {
	t.Helper()
	if !s.ReadPorts(t, s.PortFile, &s.Ports) {
		t.Fatalf("%s exited before it was ready", s.Cmd.Path)
	}
	return s
}

// Serve starts a broker or gateway and waits until it listens.
func Serve(t testing.TB, program string, args ...string) *Server {
	t.Helper()
	return StartServer(t, exec.Command(program, args...)).Ready(t)
}

// WithDefaults appends to args each pair of a flag and its value whose flag args does not have. The programs refuse a flag
// with two values.
func WithDefaults(args []string, defaults ...string) []string {
	all := slices.Clone(args)
	for pair := range slices.Chunk(defaults, 2) {
		if !slices.Contains(args, pair[0]) {
			all = append(all, pair...)
		}
	}
	return all
}

// Dev serves `millrace dev` on free ports. It must stop cleanly when the test ends; a kill would not wait for its nodes.
func Dev(t testing.TB, args ...string) *Server {
	t.Helper()
	s := Serve(t, Binary(t), append([]string{"dev", "--listen", "127.0.0.1:0"}, args...)...)
	t.Cleanup(func() { s.Stop(t) })
	return s
}

// Stop sends SIGTERM, unless the process has exited, and requires exit code 0.
func (p *Process) Stop(t testing.TB) {
	t.Helper()
	_ = p.Cmd.Process.Signal(syscall.SIGTERM) // it may have exited
	if code := p.Wait(t); code != 0 {
		t.Fatalf("%s exited with %d\n%s", p.Cmd.Path, code, &p.Stderr)
	}
}

// FreeAddrs returns n distinct unused addresses of a local host, for programs that need their port in advance.
func FreeAddrs(t testing.TB, host string, n int) []string {
	t.Helper()
	addrs, err := freeport.Addrs(host, n)
	if err != nil {
		t.Fatal(err)
	}
	return addrs
}
