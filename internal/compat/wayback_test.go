//go:build compat

package compat

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/message/labels"
	"github.com/millrace-mq/millrace/internal/message/preflight"
	"github.com/millrace-mq/millrace/internal/testenv/system"
	"github.com/millrace-mq/millrace/protocol"
)

var holdFlags = []string{"--upgrade.hold", "0.3.0"}

// newFeatures are commands that store what the previous release cannot read.
var newFeatures = []string{
	"topics set " + loadTopic + " min_compaction_lag=1h",
	"schema set " + copyTopic + " - --yes",
	"subs set " + loadTopic + " workers rate=5/s",
	"topics restore held held.tar --as again",
}

// command runs a line against the node, whose directory has the password.
func (n *nodeProcess) command(t *testing.T, binary, line string, succeeds bool) string {
	t.Helper()
	got, err := run(binary, n.dir, adminEnv(n.Client), `{"dependencies":{"a":["b"]}}`, strings.Fields(line)...)
	require.NoError(t, err)
	require.Equal(t, succeeds, got.exit == 0, "%s: %s%s", line, got.stdout, got.stderr)
	return got.stdout + got.stderr
}

// awaitLevel waits until the node has recorded the end of the upgrade.
func (n *nodeProcess) awaitLevel(t *testing.T) {
	c, err := client.Open(t.Context(), n.Client, client.User("admin", adminPassword))
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	require.Eventually(t, func() bool {
		var reply preflight.Reply
		return c.Ask(t.Context(), protocol.OpPreflight, "", &preflight.Request{}, &reply) == nil && meta.Level(reply.Level) == meta.CurrentLevel
	}, patience, poll)
}

// restartAll restarts each node with another program.
func restartAll(t *testing.T, nodes []*nodeProcess, binary string, flags ...string) {
	for _, n := range nodes {
		require.NoError(t, n.await("/restartz"))
		require.NoError(t, n.stop())
		usual := n.flags
		n.flags = slices.Concat(usual, flags)
		n.start(t, binary, n.Client, n.Peer)
		n.flags = usual
		require.NoError(t, n.await("/syncz"))
	}
}

// holdAndGoBack follows docs/operations/upgrade.md under load: a held upgrade, the way back to the binary old, and then
// a complete upgrade.
func holdAndGoBack(t *testing.T, old string, nodes []*nodeProcess) {
	current, first, clustered := system.Binary(t), nodes[0], len(nodes) > 1
	backup := "backup data "
	if clustered {
		backup = "cluster backup "
	}
	var addrs []string
	for _, n := range nodes {
		require.NoError(t, n.await("/syncz"))
		addrs = append(addrs, n.Client)
	}
	c, err := client.Open(t.Context(), strings.Join(addrs, ","), client.User("admin", adminPassword))
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	l := startLoad(t, c)
	defer l.stop()

	restartAll(t, nodes, current, holdFlags...)
	l.awaitProgress(t)
	require.Contains(t, first.command(t, current, "cluster status", clustered), "upgrade: held; the data can return to 0.3.0")
	require.Contains(t, first.command(t, current, "health", true), "the upgrade is held")
	require.ErrorContains(t, c.Ask(t.Context(), protocol.OpTopicDefine, "defined", &labels.Definition{}, nil), "the upgrade is held")
	_, body, err := fetch(http.MethodGet, first.HTTP, "/healthz", "")
	require.NoError(t, err)
	require.Contains(t, string(body), "the upgrade is held")
	first.command(t, current, "produce held value", true)
	first.command(t, current, backup+"held.tar", true)
	for _, line := range newFeatures {
		require.Contains(t, first.command(t, current, line, false), "the upgrade is held", line)
	}

	// The old release gets a crashed node, and in a cluster also stopped ones.
	require.NoError(t, first.cmd.Process.Kill())
	require.Error(t, first.cmd.Wait())
	first.start(t, old, first.Client, first.Peer)
	require.NoError(t, first.await("/syncz"))
	restartAll(t, nodes[1:], old)
	l.awaitProgress(t)
	l.account(t, c)
	require.Equal(t, "value", first.command(t, old, "consume held --to end -f %s -q", true))
	first.command(t, old, "health", true)
	first.command(t, old, "restore held.tar restored", true)
	first.command(t, old, "verify restored", true)
	if clustered {
		first.command(t, old, "cluster verify", true)
	}

	restartAll(t, nodes, current)
	for _, n := range nodes {
		n.awaitLevel(t)
	}
	require.Contains(t, first.command(t, current, "cluster status", clustered), "upgrade: complete; the data cannot return")
	for _, line := range newFeatures {
		first.command(t, current, line, true)
	}
	first.command(t, current, "produce later value", true)
	first.command(t, current, backup+"complete.tar", true)
	require.Contains(t, first.command(t, current, "restore complete.tar restored --topic later", false), "can still return")
	for archive, want := range map[string]string{"held.tar": "upgrade: held", "complete.tar": "upgrade: complete"} {
		n := &nodeProcess{dir: t.TempDir(), flags: holdFlags}
		first.command(t, current, "restore "+archive+" "+n.dir+"/data", true)
		if !clustered { // a cluster's backup has its users
			require.NoError(t, addAdmin(current, n.dir))
		}
		n.start(t, current, "127.0.0.1:0", "")
		require.Contains(t, first.command(t, current, "cluster status -a "+n.Client, false), want)
	}
}

// startStandalone runs a broker that can be restarted, like the nodes of startCluster.
func startStandalone(t *testing.T, binary string) []*nodeProcess {
	n := &nodeProcess{dir: t.TempDir()}
	require.NoError(t, addAdmin(binary, n.dir))
	n.start(t, binary, "127.0.0.5:0", "")
	return []*nodeProcess{n}
}
