package deploy

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// secrets are the two files that every deployment asks for.
var secrets = map[string]string{"cluster-secret": "a secret of more than sixteen bytes\n", "admin-password": "the admin's password\n"}

// decode reads YAML or JSON.
func decode(t *testing.T, text string, into any) {
	t.Helper()
	require.NoError(t, yaml.Unmarshal([]byte(text), into), text)
}

// cluster is the nodes of one deployment, and a client.
type cluster struct {
	*network
	nodes  []*container
	client *container
	ready  func(*container) bool // what the deployment waits for before it restarts the next node
	sent   []string
}

func newCluster(t *testing.T, nodes []*container) *cluster {
	c := &cluster{network: newNetwork(t), nodes: nodes}
	c.client = &container{name: "client", hostname: "client", user: "0:0", env: []string{"MILLRACE_USER=admin", "MILLRACE_PASSWORD_FILE=/secrets/admin-password"},
		mounts: []mount{{source: files(t, 0, 0o600, secrets), target: "/secrets"}}}
	c.attach(c.client)
	t.Cleanup(func() {
		for _, n := range c.nodes {
			if t.Failed() && n.Process != nil {
				t.Logf("%s:\n%s", n.name, &n.Stderr)
			}
		}
	})
	return c
}

// start starts nodes, each under a new address.
func (c *cluster) start(nodes ...*container) {
	for _, n := range nodes {
		c.attach(n)
		n.Process = c.launch(n, n.command...)
	}
}

func (c *cluster) stop(nodes ...*container) {
	for _, n := range nodes {
		n.Signal(c.t, syscall.SIGTERM)
	}
	for _, n := range nodes {
		require.Zero(c.t, n.Wait(c.t), &n.Stderr)
		c.detach(n)
	}
}

func (c *cluster) awaitReady(nodes ...*container) {
	c.t.Helper()
	for _, n := range nodes {
		system.Await(c.t, n.name+" to be ready", func() bool {
			require.False(c.t, n.Exited(), &n.Stderr)
			return c.ready(n)
		})
	}
}

func (c *cluster) awaitLog(n *container, text string) {
	c.t.Helper()
	system.Await(c.t, n.name+" to log "+text, func() bool {
		exited, found := n.Exited(), strings.Contains(n.Stderr.String(), text)
		require.True(c.t, found || !exited, &n.Stderr)
		return found
	})
}

// answers reports whether a URL gives a status below 400 in a container's network.
func (c *cluster) answers(from *container, url string) bool {
	return exec.Command("nsenter", "--net=/run/netns/"+from.netns, system.Tool(c.t, "curl"), "-q", "--noproxy", "*", "-fsm5", url).Run() == nil
}

func (c *cluster) awaitGateways(gateways ...*container) {
	for _, g := range gateways {
		system.Await(c.t, g.name+" to be ready", func() bool {
			require.False(c.t, g.Exited(), &g.Stderr)
			return c.answers(c.client, "http://"+g.addr+":7657/readyz")
		})
	}
}

// kafkaMetadata returns what kcat lists as admin, in a container's network.
func (c *cluster) kafkaMetadata(from *container, addr string) string {
	return run(c.t, "nsenter", "--net=/run/netns/"+from.netns, system.Tool(c.t, "kcat"), "-L", "-m", "60", "-b", addr, "-X", "security.protocol=sasl_plaintext",
		"-X", "sasl.mechanism=SCRAM-SHA-256", "-X", "sasl.username=admin", "-X", "sasl.password="+strings.TrimSpace(secrets["admin-password"]))
}

// sqsKeys is the file of access keys for requireSQS.
var sqsKeys = map[string]string{"sqs-keys": "key a-secret-of-16-bytes app:a-long-password\n"}

// requireSQS creates the user of sqsKeys, and a queue through a gateway, which it calls by one of the gateway's names.
func (c *cluster) requireSQS(gateway *container, name string) {
	c.client.mounts = append(c.client.mounts, mount{source: files(c.t, 0, 0o600, map[string]string{"password": "a-long-password"}), target: "/app"})
	c.cli(c.nodes[0], "user", "add", "app", "--role", "admin", "--new-password", "/app/password")
	require.Contains(c.t, run(c.t, "nsenter", "--net=/run/netns/"+c.client.netns, system.Tool(c.t, "curl"), "-q", "--noproxy", "*", "-sS",
		"--aws-sigv4", "aws:amz:us-east-1:sqs", "-u", "key:a-secret-of-16-bytes", "--resolve", name+":9324:"+gateway.addr,
		"-d", "Action=CreateQueue&QueueName=jobs", "http://"+name+":9324/"), "/jobs</QueueUrl>")
}

// requireOutboxRelay runs the container that relay makes from its secrets. It must log in to the broker, and then ask
// for the database of the secret, which does not exist.
func (c *cluster) requireOutboxRelay(relay func(secrets map[string]string) *container) {
	const password = "the password of relay"
	secrets := map[string]string{"database-url": "host=/no-database user=relay", "password": password, "relay-password": password}
	c.client.mounts = append(c.client.mounts, mount{source: files(c.t, 0, 0o600, secrets), target: "/relay"})
	c.cli(c.nodes[0], "user", "add", "relay", "--new-password", "/relay/password")
	r := relay(secrets)
	c.start(r)
	c.awaitLog(r, "the relay has started")
	c.awaitLog(r, "/no-database")
	require.True(c.t, c.answers(c.client, "http://"+r.addr+":7659/livez"))
	c.stop(r)
}

// cli runs a command that knows one node, by its DNS name.
func (c *cluster) cli(through *container, args ...string) string {
	c.t.Helper()
	p := c.launch(c.client, slices.Concat([]string{"/millrace"}, args, []string{"--addr", through.name + ":7654"})...)
	require.Zero(c.t, p.Wait(c.t), "%s through %s: %s", args, through.name, &p.Stderr)
	return p.Stdout.String()
}

func (c *cluster) status(through *container) (s adminwire.Status) {
	require.NoError(c.t, json.Unmarshal([]byte(c.cli(through, "cluster", "status", "-o", "json")), &s))
	return s
}

// publishAndRead publishes through each of the nodes, and reads every message so far through each.
func (c *cluster) publishAndRead(nodes ...*container) {
	c.t.Helper()
	for _, n := range nodes {
		for range 3 {
			value := fmt.Sprint("m", len(c.sent))
			c.cli(n, "produce", "orders", "--key", value, value)
			c.sent = append(c.sent, value)
		}
	}
	for _, n := range nodes {
		require.ElementsMatch(c.t, c.sent, strings.Fields(c.cli(n, "consume", "orders", "--from", "start")), "through %s", n.name)
	}
}

func (c *cluster) others(n *container) []*container {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(o *container) bool { return o == n })
}

// found starts the last node, the first, and then the rest. It returns the cluster id.
func (c *cluster) found() string {
	first, last := c.nodes[0], c.nodes[len(c.nodes)-1]
	c.start(last, first)
	c.awaitLog(first, "waiting_for")
	require.False(c.t, c.ready(first))
	c.stop(first) // also a node that is still waiting stops cleanly
	require.NoFileExists(c.t, filepath.Join(first.data, "CLUSTER"))
	c.start(c.others(last)...)
	c.awaitReady(c.nodes...)

	s := c.status(last)
	var peers, want []string
	for i, n := range c.nodes {
		peers, want = append(peers, s.Nodes[i].Peer), append(want, n.name+":7656")
	}
	require.ElementsMatch(c.t, want, peers)
	c.cli(first, "topics", "create", "orders", "--partitions", "12")
	c.publishAndRead(c.nodes...)
	return s.Cluster
}

// exercise takes a deployment through its founding, a rolling restart, a stop of all nodes, and the loss of the
// founder's volume. Every start changes the node's address.
func (c *cluster) exercise() {
	t, id := c.t, c.found()
	anonymous := *c.client
	anonymous.env = nil
	refused := c.launch(&anonymous, "/millrace", "topics", "ls", "--addr", c.nodes[0].name+":7654")
	require.NotZero(t, refused.Wait(t))
	require.Contains(t, refused.Stderr.String(), "UNAUTHENTICATED")

	for _, n := range slices.Backward(c.nodes) {
		c.stop(n)
		c.publishAndRead(c.others(n)...)
		c.start(n)
		c.awaitReady(n)
	}
	c.publishAndRead(c.nodes...)

	first, rest := c.nodes[0], c.nodes[1:]
	c.stop(c.nodes...)
	c.start(first)
	system.Await(t, "the only running node to serve", func() bool { return c.answers(first, "http://127.0.0.1:7655/readyz?exclude=cluster") })
	require.False(t, c.ready(first), "a node that serves but cannot have caught up")
	c.start(rest...)
	c.awaitReady(c.nodes...)
	c.publishAndRead(c.nodes...)

	c.stop(c.nodes...)
	entries, err := os.ReadDir(first.data)
	require.NoError(t, err)
	for _, e := range entries {
		require.NoError(t, os.RemoveAll(filepath.Join(first.data, e.Name())))
	}
	c.start(first)
	c.awaitLog(first, "waiting_for")
	c.start(rest...)
	c.awaitReady(c.nodes...)
	system.Await(t, "the former member to be gone", func() bool { return len(c.status(first).Nodes) == len(c.nodes) })
	c.publishAndRead(c.nodes...)
	require.Equal(t, id, c.status(first).Cluster)
}
