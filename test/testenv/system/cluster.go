package system

import (
	"cmp"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/testenv/freeport"
)

// ClusterOptions describe a cluster of broker processes. The zero value is three nodes of this tree's program.
type ClusterOptions struct {
	Nodes   int      // 1 = a standalone broker
	Program string   // of Node
	Flags   []string // likewise
	Run     Runner   // likewise
	API     bool     // the nodes serve the HTTP API

	AdminPasswordFile string // turns authentication on, with the user admin
	Cert, Key, CA     string // files that turn TLS on for every link; the certificate must be valid for 127.0.0.1
}

// Runner starts a broker without waiting for it, for example in a namespace or within limits.
type Runner func(program string, args ...string) *Server

// Node is a broker that keeps its directory and its addresses when it starts again. A test may change its fields
// before each start.
type Node struct {
	*Server // the latest process

	Program string
	Dir     string
	Listen  Ports    // an empty address leaves the program's default
	Flags   []string // pairs of a flag and its value
	Run     Runner   // nil = StartServer
}

// Cluster is the nodes of a cluster, or one standalone broker.
type Cluster []*Node

// StartCluster starts a cluster on the loopback address, and waits until it is in sync. It is killed when the test ends.
func StartCluster(t testing.TB, o ClusterOptions) Cluster {
	t.Helper()
	c := NewCluster(t, o)
	c.Start(t)
	return c
}

// NewCluster prepares a cluster, for a test that changes single nodes or the first one's data before it calls Start.
func NewCluster(t testing.TB, o ClusterOptions) Cluster {
	t.Helper()
	if o.Program == "" {
		o.Program = Binary(t)
	}
	flags := o.Flags
	if o.AdminPasswordFile != "" {
		flags = WithDefaults(flags, "--auth", "on")
	}
	if o.Cert != "" {
		flags = WithDefaults(flags, "--tls.cert", o.Cert, "--tls.key", o.Key, "--cluster.tls_ca", o.CA, "--cluster.tls_names", "127.0.0.1")
	}
	c := make(Cluster, cmp.Or(o.Nodes, 3))
	for i := range c {
		// The ports are reserved, so that no other test takes them while their node is down.
		listen := Ports{Client: freeport.Reserve(t), HTTP: freeport.Reserve(t)}
		if o.API {
			listen.API = freeport.Reserve(t)
		}
		if len(c) > 1 {
			listen.Peer = freeport.Reserve(t)
		}
		c[i] = &Node{Program: o.Program, Dir: t.TempDir(), Listen: listen, Flags: slices.Clone(flags), Run: o.Run}
	}
	if o.AdminPasswordFile != "" {
		c[0].Offline(t, "user", "add", "admin", "--role", "admin", "--new-password", o.AdminPasswordFile)
	}
	return c
}

// Start founds the cluster on its first node, has the others join, and waits until it is in sync.
func (c Cluster) Start(t testing.TB) {
	t.Helper()
	if len(c) > 1 {
		c[0].Offline(t, "cluster", "init")
	}
	c[0].Start(t)
	for _, n := range c[1:] {
		n.Flags = WithDefaults(n.Flags, "--join", c[0].Peer)
		n.Start(t)
	}
	c.AwaitSync(t)
}

// AwaitSync waits until every node has caught up.
func (c Cluster) AwaitSync(t testing.TB) {
	t.Helper()
	for _, n := range c {
		n.AwaitOK(t, "/syncz")
	}
}

// Clients returns the client addresses, separated by commas.
func (c Cluster) Clients() string {
	var addrs []string
	for _, n := range c {
		addrs = append(addrs, n.Client)
	}
	return strings.Join(addrs, ",")
}

// Index returns the index of the node with a client address, or -1.
func (c Cluster) Index(addr string) int {
	return slices.IndexFunc(c, func(n *Node) bool { return n.Client == addr })
}

// Offline runs a command on the node's data directory, which must succeed.
func (n *Node) Offline(t testing.TB, args ...string) {
	t.Helper()
	p := Start(t, exec.Command(n.Program, slices.Concat(args, []string{"--data-dir", n.Dir})...))
	if p.Wait(t) != 0 {
		t.Fatalf("%s:\n%s", p.Cmd, &p.Stderr)
	}
}

// Args returns the arguments of the node's program. The given flags take precedence over its own.
func (n *Node) Args(flags ...string) []string {
	flags = WithDefaults(flags, n.Flags...)
	flags = WithDefaults(flags, "--data-dir", n.Dir)
	for pair := range slices.Chunk([]string{"--listen", n.Listen.Client, "--http", n.Listen.HTTP, "--api", n.Listen.API, "--peer", n.Listen.Peer}, 2) {
		if pair[1] != "" {
			flags = WithDefaults(flags, pair...)
		}
	}
	return append([]string{"server"}, flags...)
}

// Launch starts the node, with flags that apply to this process only. It does not wait.
func (n *Node) Launch(t testing.TB, flags ...string) {
	t.Helper()
	if n.Run != nil {
		n.Server = n.Run(n.Program, n.Args(flags...)...)
	} else {
		n.Server = StartServer(t, exec.Command(n.Program, n.Args(flags...)...))
	}
}

// Start is Launch, and waits until the node listens.
func (n *Node) Start(t testing.TB, flags ...string) {
	t.Helper()
	n.Launch(t, flags...)
	n.Listen = n.Ready(t).Ports // replaces each port 0
}

var monitor = http.Client{Timeout: Patience, Transport: &http.Transport{DisableKeepAlives: true}}

// AwaitOK waits until a route of the monitoring listener, such as /syncz, answers 200.
func (s *Server) AwaitOK(t testing.TB, route string) {
	t.Helper()
	var body []byte
	defer func() {
		if t.Failed() {
			t.Logf("last answer of %s: %s", route, body)
		}
	}()
	Await(t, route+" of "+s.Client, func() bool {
		response, err := monitor.Get("http://" + s.HTTP + route)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		body, err = io.ReadAll(response.Body)
		return err == nil && response.StatusCode == http.StatusOK
	})
}

// SecretFile returns the name of a new file that only its owner can read.
func SecretFile(t testing.TB, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}
