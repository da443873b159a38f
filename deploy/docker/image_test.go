// Package docker tests the image's settings without building it.
package docker

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// TestImageStartsWithItsEnvironment gives the broker what the image gives it: it is refused
// without a word about who may connect, and valid with one.
func TestImageStartsWithItsEnvironment(t *testing.T) {
	text, err := os.ReadFile("Dockerfile")
	require.NoError(t, err)
	binary := system.Binary(t)
	var env []string
	for _, m := range regexp.MustCompile(`(?m)^ENV (\S+)$`).FindAllStringSubmatch(string(text), -1) {
		env = append(env, strings.Replace(m[1], "=/data", "="+t.TempDir(), 1))
	}
	require.Len(t, env, 4)
	check := func(more ...string) (string, error) {
		cmd := exec.Command(binary, "server", "--check-config")
		cmd.Env = append(env, more...)
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	said, err := check()
	require.Error(t, err)
	require.Contains(t, said, "listen.insecure")
	said, err = check("MILLRACE_LISTEN_INSECURE=on")
	require.NoError(t, err, said)
}
