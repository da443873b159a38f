//go:build clients

package oracle

import (
	"net"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// TestSchemaRegistry follows "Use a schema registry".
func TestSchemaRegistry(t *testing.T) {
	if !*faults {
		t.Skip("run make schema-registry-test")
	}
	tools, err := filepath.Abs(repository + "bin/tools")
	require.NoError(t, err)
	require.DirExists(t, tools+"/.apicurio", "run .ci/tools registry")
	_, port, err := net.SplitHostPort(system.FreeAddrs(t, loopback, 1)[0])
	require.NoError(t, err)

	c := startCluster(t)
	p := openPage(t, "docs/operations/gateway.md", "Use a schema registry", c.adminEnv)
	logOnFailure(t, "the registry", func() string { return p.file("registry.log") })
	p.run("export JAVA_TOOL_OPTIONS=-XX:TieredStopAtLevel=1") // for a quick start
	p.set("GATEWAY", c.gateway)
	p.set("CA", c.ca)
	p.set("APICURIO", tools+"/.apicurio")
	p.set("PORT", port)
	p.follow("Prepare the registry")
	startRegistry := p.take()
	require.Empty(t, p.blocks, "the test does not run these blocks")
	p.run(startRegistry)
	p.run(`curl -fsS -X PUT -H 'Content-Type: application/json' -d '{"compatibility": "BACKWARD"}' "$REGISTRY/config"`)

	url := strings.TrimSpace(p.run(`echo "$REGISTRY"`))
	application := func(action string) string {
		args := append([]string{"testdata/with_schemas.py", action, url, "bootstrap.servers=" + c.gateway}, c.librdkafkaLogin()...)
		return succeed(t, exec.Command(tools+"/.serializers/bin/python3", args...))
	}
	for _, topic := range []string{"avro", "protobuf"} {
		createTopic(t, c.login(t, "admin", adminPassword), topic, 1, "cleanup.policy=compact")
	}
	awaitCompacted := func(records ...string) {
		system.Await(t, "the compacted records", func() bool {
			p.run("millrace topics compact avro; millrace topics compact protobuf")
			return strings.Count(application("read"), "\n") <= len(records)
		})
		require.Equal(t, strings.Join(records, "\n")+"\n", application("read"))
	}
	require.Empty(t, application("first"))
	awaitCompacted("avro {'item': 'tea'}", "protobuf {'item': 'tea'}")

	p.run("kill -9 $!; wait")
	c.killAndRestart(t)
	p.run(startRegistry)
	require.Equal(t, "avro refused with 409\nprotobuf refused with 409\n", application("incompatible"))
	require.Empty(t, application("second"))
	awaitCompacted("avro {'item': 'tea'}", "avro {'item': 'tea', 'count': 2}", "protobuf {'item': 'tea'}", "protobuf {'item': 'tea', 'count': 2}")
}

// killAndRestart stops all nodes and gateways together.
func (c *cluster) killAndRestart(t *testing.T) {
	servers := slices.Concat(c.nodes, c.gateways)
	for _, s := range servers {
		s.Kill()
	}
	for _, s := range servers {
		restart(t, s)
	}
	c.awaitLeader(t)
}
