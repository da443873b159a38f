package openapi

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestAGeneratedClientCompilesAndWorksAQueue(t *testing.T) {
	run := func(program string, args ...string) string {
		var stderr strings.Builder
		cmd := exec.CommandContext(t.Context(), program, args...)
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		require.NoError(t, err, "%s: %s%s", program, out, &stderr)
		return strings.TrimSpace(string(out))
	}
	const tools = "testdata/node_modules/.bin/"
	node, npm := system.Tool(t, "node", "nodejs"), system.Tool(t, "npm")
	if _, err := os.Stat(tools); err != nil {
		run(npm, "ci", "--prefix", "testdata", "--ignore-scripts", "--no-audit", "--no-fund")
	}

	millrace, data, dir := system.Binary(t), t.TempDir(), t.TempDir()
	run(millrace, "user", "add", "root", "--role", "admin", "--data-dir", data)
	token := run(millrace, "user", "token", "root", "--data-dir", data)
	server := system.Serve(t, millrace, "server", "--data-dir", data, "--auth", "on", "--listen", "127.0.0.1:0", "--http", "off", "--api", "127.0.0.1:0")

	source, err := os.ReadFile("testdata/program.ts")
	require.NoError(t, err)
	url, program := "http://"+server.API, filepath.Join(dir, "program")
	require.NoError(t, os.WriteFile(program+".ts", source, 0o600))
	run(node, tools+"openapi-ts", "--no-log-file", "-i", url+"/v1/openapi.json", "-o", filepath.Join(dir, "api"))
	run(node, tools+"tsc", "--strict", "--skipLibCheck", "--target", "es2025", "--module", "commonjs", program+".ts")
	require.Equal(t, `anonymous UNAUTHENTICATED
invalid required
received {"id":1} {"id":2}
acked by eu/billing
page audit:2 eu/billing:0
page mail:2`, run(node, program+".js", url, token))
}
