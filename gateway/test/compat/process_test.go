//go:build compat

package compat_test

import (
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const anyPort = "127.0.0.1:0"

// command has no environment, which would change the defaults of flags.
func command(binary string, args ...string) *exec.Cmd {
	cmd := exec.Command(binary, args...)
	cmd.Env = []string{}
	return cmd
}

// start runs a broker or a gateway.
func start(t *testing.T, binary string, args ...string) *system.Server {
	return system.Serve(t, binary, slices.Concat(args, []string{"--http", anyPort})...)
}

// output runs a command that must succeed.
func output(t *testing.T, binary string, args ...string) string {
	p := system.Start(t, command(binary, args...))
	require.Zero(t, p.Wait(t), "%s: %s", args, &p.Stderr)
	return p.Stdout.String()
}

func writeFile(t *testing.T, text string) string {
	name := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	return name
}

var web = &http.Client{Timeout: system.Patience, Transport: &http.Transport{DisableKeepAlives: true}}

func fetch(t *testing.T, method, hostAndPath string, header http.Header, content string) (*http.Response, string) {
	request, err := http.NewRequest(method, "http://"+hostAndPath, strings.NewReader(content))
	require.NoError(t, err)
	request.Header = header
	response, err := web.Do(request)
	require.NoError(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	return response, string(body)
}
