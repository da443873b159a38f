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
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const anyPort = "127.0.0.1:0"

// process is a running broker or gateway, with the addresses of its port file.
type process struct{ *system.Server }

// command has no environment, which would change the defaults of flags.
func command(binary string, args ...string) *exec.Cmd {
	cmd := exec.Command(binary, args...)
	cmd.Env = []string{}
	return cmd
}

func start(t *testing.T, binary string, args ...string) *process {
	return &process{system.Serve(t, binary, slices.Concat(args, []string{"--http", anyPort})...)}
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

// await waits until a monitoring route answers 200.
func (p *process) await(t *testing.T, route string) {
	for deadline := time.Now().Add(system.Patience); ; time.Sleep(20 * time.Millisecond) {
		response, body := fetch(t, http.MethodGet, p.HTTP+route, nil, "")
		if response.StatusCode == http.StatusOK {
			return
		}
		require.True(t, time.Now().Before(deadline), "%s: %s", route, body)
	}
}
