//go:build unix

package outbox

import (
	"encoding/json"
	"os/exec"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/adminwire"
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
	nodes        system.Cluster
}

// startSecureCluster gives the user relay only the rights that it needs for a topic.
func startSecureCluster(t *testing.T, topic string) *secureCluster {
	c := &secureCluster{t: t, authority: tlstest.NewAuthority(t, "cluster"), passwordFile: writeFile(t, password)}
	c.caFile = c.authority.File()
	c.nodes = system.NewCluster(t, system.ClusterOptions{AdminPasswordFile: c.passwordFile, Cert: c.caFile, Key: c.caFile, CA: c.caFile})
	c.nodes[0].Offline(t, "user", "add", "relay", "--new-password", c.passwordFile)
	c.nodes[0].Offline(t, "acl", "add", "relay", "write,describe", "topic:"+topic)
	c.nodes.Start(t)
	c.awaitReplicas()
	return c
}

func (c *secureCluster) millrace(args ...string) *system.Process {
	return system.Start(c.t, exec.Command(system.Binary(c.t), args...))
}

// loginFlags connect a command as a user.
func (c *secureCluster) loginFlags(user string) []string {
	return []string{"--addr", c.nodes.Clients(), "--tls-ca", c.caFile, "--user", user, "--password-file", c.passwordFile}
}

func (c *secureCluster) client() *client.Client {
	cl, err := client.Open(c.t.Context(), c.nodes.Clients(), client.TLS(c.authority.Trusting(c.authority)), client.User("admin", password))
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
	leader := c.nodes[c.nodes.Index(c.awaitReplicas(topic).Partitions[0].Leader)]
	leader.Kill()
	return func() { leader.Start(c.t) }
}
