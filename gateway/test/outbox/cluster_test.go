//go:build unix

package outbox

import (
	"encoding/json"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv/freeport"
	"github.com/millrace-mq/millrace/test/testenv/system"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

const password = "the password of every user"

// secureCluster is three broker processes with TLS, and the users admin and relay.
type secureCluster struct {
	t            *testing.T
	authority    *tlstest.Issued
	caFile       string
	passwordFile string
	addrs        []string
	args         [][]string
	nodes        []*system.Server
}

// startSecureCluster gives the user relay only the rights that it needs for a topic.
func startSecureCluster(t *testing.T, topic string) *secureCluster {
	c := &secureCluster{t: t, authority: tlstest.NewAuthority(t, "cluster"), passwordFile: writeFile(t, password)}
	c.caFile = c.authority.File()
	for i := range 3 {
		dir := t.TempDir()
		c.addrs = append(c.addrs, freeport.Reserve(t))
		args := []string{"server", "--data-dir", dir, "--auth", "on", "--listen", c.addrs[i], "--peer", freeport.Reserve(t), "--http", "off", "--api", "off",
			"--tls.cert", c.caFile, "--tls.key", c.caFile, "--cluster.tls_ca", c.caFile, "--cluster.tls_names", "127.0.0.1"}
		if i == 0 {
			output(t, c.millrace("user", "add", "admin", "--role", "admin", "--new-password", c.passwordFile, "--data-dir", dir))
			output(t, c.millrace("user", "add", "relay", "--new-password", c.passwordFile, "--data-dir", dir))
			output(t, c.millrace("acl", "add", "relay", "write,describe", "topic:"+topic, "--data-dir", dir))
			output(t, c.millrace("cluster", "init", "--data-dir", dir))
		} else {
			args = append(args, "--join", c.nodes[0].Peer)
		}
		c.args = append(c.args, args)
		c.nodes = append(c.nodes, system.Serve(t, system.Binary(t), args...))
	}
	c.awaitReplicas()
	return c
}

func (c *secureCluster) millrace(args ...string) *system.Process {
	return system.Start(c.t, exec.Command(system.Binary(c.t), args...))
}

// loginFlags connect a command as a user.
func (c *secureCluster) loginFlags(user string) []string {
	return []string{"--addr", strings.Join(c.addrs, ","), "--tls-ca", c.caFile, "--user", user, "--password-file", c.passwordFile}
}

func (c *secureCluster) client() *client.Client {
	cl, err := client.Open(c.t.Context(), strings.Join(c.addrs, ","), client.TLS(c.authority.Trusting(c.authority)), client.User("admin", password))
	require.NoError(c.t, err)
	c.t.Cleanup(func() { require.NoError(c.t, cl.Close()) })
	return cl
}

// awaitReplicas waits until every partition has a leader and all its replicas, and returns the status of the topics.
func (c *secureCluster) awaitReplicas(topics ...string) (status adminwire.Status) {
	system.Await(c.t, "replicas in sync", func() bool {
		p := c.millrace(slices.Concat([]string{"cluster", "status", "-o", "json"}, topics, c.loginFlags("admin"))...)
		status = adminwire.Status{}
		answered := p.Wait(c.t) == 0 && json.Unmarshal([]byte(p.Stdout.String()), &status) == nil
		return answered && status.WithoutLeader+status.UnderReplicated+status.Moving == 0
	})
	return status
}

// killLeader kills the node that leads a topic's first partition.
func (c *secureCluster) killLeader(topic string) (restart func()) {
	i := slices.Index(c.addrs, c.awaitReplicas(topic).Partitions[0].Leader)
	c.nodes[i].Kill()
	return func() { c.nodes[i] = system.Serve(c.t, system.Binary(c.t), c.args[i]...) }
}
