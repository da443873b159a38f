package deploy

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestSystemdAcceptsTheDropIn(t *testing.T) {
	unit := strings.ReplaceAll(read(t, "../../deploy/systemd/millrace.service"), "/usr/bin/millrace", system.Binary(t))
	dir := files(t, 0, 0o644, map[string]string{"millrace.service": unit})
	require.NoError(t, os.Mkdir(filepath.Join(dir, "millrace.service.d"), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "millrace.service.d/cluster.conf"), []byte(read(t, "../../deploy/systemd/cluster.conf")), 0o644))
	run(t, "systemd-analyze", "verify", "--man=no", "--recursive-errors=no", filepath.Join(dir, "millrace.service"))
}

func TestSystemdDropInRunsACluster(t *testing.T) {
	t.Parallel()
	const id = 990 // of the user and group millrace
	etc := maps.Clone(secrets)
	etc["millrace.conf"] = "storage.data_dir = /var/lib/millrace\n"
	var nodes []*container
	for _, host := range []string{"mq1", "mq2", "mq3"} {
		n := &container{name: host + ".example.com", hostname: host, user: owner(id, id), data: directory(t, id, id, 0o700)}
		n.mounts = []mount{{source: files(t, id, 0o640, etc), target: "/etc/millrace"}, {source: n.data, target: "/var/lib/millrace", writable: true}}
		record := mount{source: directory(t, id, id, 0o700), target: "/var/lib/millrace-mount", writable: true}
		n.mounts = append(n.mounts, record)
		for line := range strings.Lines(read(t, "../../deploy/systemd/millrace.service") + read(t, "../../deploy/systemd/cluster.conf")) {
			switch setting, value, _ := strings.Cut(strings.TrimSpace(line), "="); setting {
			case "ExecStart":
				n.command = strings.Fields(value)
			case "Environment":
				n.env = append(n.env, strings.ReplaceAll(value, "%l", host))
			}
		}
		nodes = append(nodes, n)
	}
	c := newCluster(t, nodes)
	c.ready = func(n *container) bool { return c.answers(n, "http://127.0.0.1:7655/syncz") }

	// Installing the package has started a standalone broker on each directory.
	for _, n := range nodes {
		standalone := *n
		standalone.env = nil
		c.start(&standalone)
		c.awaitReady(&standalone)
		c.stop(&standalone)
	}
	c.exercise()
}
