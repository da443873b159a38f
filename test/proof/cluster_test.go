package proof

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// patience is how long anything may take before it counts as stuck.
const patience = 90 * time.Second

// await calls try until it succeeds.
func await(t *testing.T, what string, try func() error) {
	t.Helper()
	deadline := time.Now().Add(patience)
	for pause := 10 * time.Millisecond; ; pause = min(2*pause, 100*time.Millisecond) {
		err := try()
		if err == nil {
			return
		}
		if t.Failed() || time.Now().After(deadline) {
			t.Fatalf("still waiting for %s: %v", what, err)
		}
		time.Sleep(pause)
	}
}

// cluster is a set of brokers on a bridge. The clients are at the bridge's own address. Only the test's goroutine may
// change it.
type cluster struct {
	t        *testing.T
	began    time.Time
	dir      string // for logs
	timeline *os.File
	log      *slog.Logger // of the clients
	gateway  string
	hosts    []*node // also those that are not members
	opened   int     // clients
	admin    *client.Client
	expected func(history string, found model.Verdict) // if set, violations do not fail the test
}

// node is a host with its own network namespace, disk and clock.
type node struct {
	c        *cluster
	name, ip string
	disk     disk
	clock    clock
	tap      tap
	log      *os.File
	member   bool
	leaving  bool // it is being removed or is a copy, and may exit
	broker   system.Node
	process  *system.Process // nil while it is meant to be down
}

var clusters atomic.Int32

// newCluster starts a cluster with the default configuration, and prepares spare hosts.
func newCluster(t *testing.T, members, spares int) *cluster {
	number := clusters.Add(1)
	subnet, bridge := fmt.Sprintf("10.%d.%d.", number/256, number%256), fmt.Sprint("br", number)
	c := &cluster{t: t, began: time.Now(), gateway: subnet + "254", dir: filepath.Join(*logs, strings.ReplaceAll(t.Name(), "/", "-"))}
	require.NoError(t, errors.Join(os.RemoveAll(c.dir), os.MkdirAll(c.dir, 0o755)))
	t.Cleanup(func() {
		if t.Failed() {
			t.Log("logs and data are in", c.dir)
		}
	})
	c.timeline = c.create("timeline.log")
	c.log = slog.New(slog.NewTextHandler(c.create("clients.log"), nil))
	run(t, "sh", "-ec", "ip link add $1 up address 02:00:00:00:00:01 type bridge; ip address add $2/24 dev $1", "sh", bridge, c.gateway)
	t.Cleanup(func() { run(t, "ip", "link", "delete", bridge) })
	secret := system.SecretFile(t, "the secret of the cluster on "+bridge)
	for i := 1; i <= members+spares; i++ {
		n := &node{c: c, name: fmt.Sprintf("c%dn%d", number, i), ip: fmt.Sprint(subnet, i), member: i <= members}
		run(t, "sh", "-ec", `ip netns add $1; ip link add $1 up master $2 type veth peer name eth0 netns $1
			ip -n $1 address add $3/24 dev eth0; ip -n $1 link set eth0 up; ip -n $1 link set lo up`, "sh", n.name, bridge, n.ip)
		t.Cleanup(func() { run(t, "ip", "netns", "delete", n.name) })
		n.startTap()
		n.disk, n.log = newDisk(t, n.name), c.create(n.name+".log")
		n.clock = newClock(t, filepath.Join(n.disk.dir, "clock"))
		n.broker = system.Node{Program: *binary, Dir: n.data(), Run: n.runInside,
			Listen: system.Ports{Client: n.addr(), HTTP: n.ip + ":7655", Peer: n.peer()},
			Flags:  []string{"--listen.insecure", "on", "--cluster.secret_file", secret, "--log.format", "text"}}
		t.Cleanup(n.close)
		c.hosts = append(c.hosts, n)
	}
	c.hosts[0].broker.Offline(t, "cluster", "init")
	for _, n := range c.members() {
		n.start()
		n.awaitOK("/readyz")
	}
	c.admin = c.open(c.addrs(0), client.Routing(false))
	c.settle()
	return c
}

func (c *cluster) create(name string) *os.File {
	f, err := os.Create(filepath.Join(c.dir, name))
	require.NoError(c.t, err)
	c.t.Cleanup(func() { require.NoError(c.t, f.Close()) })
	return f
}

// now is the clock of the histories.
func (c *cluster) now() time.Duration { return time.Since(c.began) }

// note writes a line to the timeline. Any goroutine may call it.
func (c *cluster) note(format string, args ...any) {
	fmt.Fprintf(c.timeline, "%s %8.3f %s\n", time.Now().UTC().Format("15:04:05.000"), time.Since(c.began).Seconds(), fmt.Sprintf(format, args...))
}

func (c *cluster) members() []*node {
	return slices.DeleteFunc(slices.Clone(c.hosts), func(n *node) bool { return !n.member })
}

func (c *cluster) others(but ...*node) []*node {
	return slices.DeleteFunc(c.members(), func(n *node) bool { return slices.Contains(but, n) })
}

// host returns the host with a client address, or nil.
func (c *cluster) host(addr string) *node {
	if i := slices.IndexFunc(c.hosts, func(n *node) bool { return n.addr() == addr }); i >= 0 {
		return c.hosts[i]
	}
	return nil
}

// addrs lists the client addresses of all hosts, starting with the given one.
func (c *cluster) addrs(first int) string {
	var addrs []string
	for i := range c.hosts {
		addrs = append(addrs, c.hosts[(first+i)%len(c.hosts)].addr())
	}
	return strings.Join(addrs, ",")
}

// client returns a client with default options.
func (c *cluster) client(first int) *client.Client { return c.open(c.addrs(first)) }

func (c *cluster) open(addrs string, opts ...client.Option) (cl *client.Client) {
	opts = append(opts, client.Logger(c.log.With("client", c.opened)))
	c.opened++
	await(c.t, "a connection", func() (err error) {
		cl, err = client.Open(context.Background(), addrs, opts...)
		return err
	})
	c.t.Cleanup(func() { _ = cl.Close() }) // the histories record what was not delivered
	return cl
}

// pinned returns a client that talks to one node only.
func (n *node) pinned() *client.Client { return n.c.open(n.addr(), client.Routing(false)) }

// command runs the command line against the cluster.
func (c *cluster) command(args ...string) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	out, err := exec.CommandContext(ctx, *binary, append(args, "--addr", c.addrs(0))...).CombinedOutput()
	c.note("millrace %s: %v: %s", strings.Join(args, " "), err, out)
	if err != nil {
		return fmt.Errorf("millrace %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return nil
}

func (c *cluster) topic(name string, partitions int, opts ...client.TopicOption) {
	await(c.t, "topic "+name, func() error {
		_, err := c.admin.EnsureTopic(c.t.Context(), name, append(opts, client.TopicPartitions(partitions))...)
		return err
	})
}

func (c *cluster) status(topic string) (s *adminwire.Status) {
	await(c.t, "the status", func() (err error) {
		s, err = adminwire.AskStatus(c.t.Context(), raw.Of(c.admin), topic)
		return err
	})
	return s
}

// partition returns the state of a partition, or of the metadata group if topic is empty, once it has a leader.
func (c *cluster) partition(topic string, partition uint32) (p adminwire.Partition) {
	await(c.t, "a leader", func() error {
		s := c.status(topic)
		p = s.Metadata
		if topic != "" {
			p = s.Partitions[partition]
		}
		if p.Leader == "" {
			return fmt.Errorf("%+v", p)
		}
		return nil
	})
	return p
}

func (c *cluster) leader(topic string, partition uint32) *node {
	return c.host(c.partition(topic, partition).Leader)
}

func (c *cluster) transfer(topic string, partition uint32, to *node) error {
	return raw.Of(c.admin).Ask(c.t.Context(), protocol.OpClusterTransfer, topic, &adminwire.Transfer{Partition: partition, To: to.addr()}, nil)
}

// requireAlive fails the test if a broker has exited by itself.
func (c *cluster) requireAlive() {
	for _, n := range c.hosts {
		if n.process != nil && n.process.Exited() && !n.leaving {
			c.t.Fatalf("%s has exited: %v", n.name, n.process.Cmd.ProcessState)
		}
	}
}

// settle waits until exactly the members are up, and all replicas are in sync.
func (c *cluster) settle() {
	c.t.Helper()
	await(c.t, "all replicas to be in sync", func() error {
		c.requireAlive()
		s := c.status("")
		ok := len(s.Nodes) == len(c.members()) && s.WithoutLeader+s.UnderReplicated+s.Moving == 0 && !s.Metadata.Moving && len(s.Metadata.Replicas) >= min(3, len(s.Nodes))
		for _, n := range s.Nodes {
			ok = ok && n.Up
		}
		for _, r := range s.Metadata.Replicas {
			ok = ok && r.State.Current()
		}
		if !ok {
			return fmt.Errorf("%+v", *s)
		}
		for _, n := range c.members() {
			if _, err := n.get("/syncz"); err != nil {
				return err
			}
		}
		return nil
	})
}

// cut drops all packets from one host to others.
func (c *cluster) cut(from *node, to ...*node) {
	for _, n := range to {
		n.filter("ip saddr " + from.ip + " drop")
	}
}

// split drops all packets between some hosts and the other members.
func (c *cluster) split(side ...*node) {
	for _, n := range side {
		for _, other := range c.others(side...) {
			c.cut(n, other)
			c.cut(other, n)
		}
	}
}

// reconnect removes all packet filters.
func (c *cluster) reconnect() {
	for _, n := range c.hosts {
		run(c.t, "nsenter", n.netns(), "nft", "flush ruleset")
	}
}

func (n *node) String() string { return n.name }
func (n *node) addr() string   { return n.ip + ":7654" }
func (n *node) peer() string   { return fmt.Sprint(n.ip, ":", peerPort) }
func (n *node) netns() string  { return "--net=/run/netns/" + n.name }
func (n *node) data() string   { return n.disk.path("data") }

// filter adds an nftables rule for the packets that arrive at the host.
func (n *node) filter(rule string) {
	run(n.c.t, "nsenter", n.netns(), "nft", "add table ip faults; add chain ip faults input { type filter hook input priority 0; }; add rule ip faults input "+rule)
}

func (n *node) start() {
	var seeds []string
	for _, other := range n.c.others(n) {
		seeds = append(seeds, other.peer())
	}
	var join []string
	if len(seeds) > 0 {
		join = []string{"--join", strings.Join(seeds, ",")}
	}
	n.broker.Launch(n.c.t, join...)
	n.process = n.broker.Process
}

// runInside starts a broker in the host's namespace, with its clock. Only close may end it, since its disk may be frozen.
func (n *node) runInside(program string, args ...string) *system.Server {
	cmd := exec.Command("nsenter", append([]string{n.netns(), program}, args...)...)
	cmd.Env, cmd.Stdout, cmd.Stderr = []string{clockVariable + "=" + n.clock.file}, n.log, n.log
	return &system.Server{Process: system.Launch(n.c.t, cmd)}
}

func (n *node) kill() {
	n.c.requireAlive()
	n.process.Kill()
	n.process = nil
}

func (n *node) wipe() { require.NoError(n.c.t, os.RemoveAll(n.data())) }

// close ends the broker. After a failure it keeps the broker's stacks and data.
func (n *node) close() {
	if n.process != nil && n.c.t.Failed() {
		dumpStacks(n.process) // before the thaw, which releases the goroutines that wait for the disk
	}
	_ = n.disk.ioctl(ioctlThaw, 0) // fails unless it is frozen
	if n.process != nil {
		n.process.Kill()
	}
	if _, err := os.Stat(n.data()); err == nil && n.c.t.Failed() {
		run(n.c.t, "cp", "-a", "--sparse=always", n.data(), filepath.Join(n.c.dir, n.name))
	}
}

var web = http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}

// get returns the body of an HTTP response, and an error unless its status is 200.
func (n *node) get(path string) (string, error) {
	response, err := web.Get("http://" + n.ip + ":7655" + path)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s of %s: %s: %s", path, n, response.Status, body)
	}
	return string(body), err
}

func (n *node) awaitOK(path string) {
	n.c.t.Helper()
	await(n.c.t, path, func() error {
		n.c.requireAlive()
		_, err := n.get(path)
		return err
	})
}

func dumpStacks(p *system.Process) {
	_ = p.Cmd.Process.Signal(syscall.SIGABRT) // it may have exited
	select {
	case <-p.Done():
	case <-time.After(time.Second): // it is suspended, or its disk is frozen
	}
}
