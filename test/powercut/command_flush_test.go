package powercut

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// These commands write outside a data directory, where no simulated disk can stand in.
func TestCommandsFlushTheFilesThatTheyWrite(t *testing.T) {
	needs(t, "strace", "-f", "-o", os.DevNull, "-e", "trace=none", "true")
	b := brokertest.Start(t)
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	bundle := "debug bundle out/debug.zip --cpu 0s --interval 10ms --addr " + b.Addr() + " --http " + web.Listener.Addr().String()
	for command, calls := range map[string]string{
		"backup " + b.Dir() + " out/copy.tar":  `sync\(\d+<\S+\.unfinished>.*rename.*sync\(\d+<\S+/out>`,
		"context add local --addr " + b.Addr(): `sync\(\d+<\S+\.tmp>.*rename.*sync\(\d+<\S+/millrace>`,
		bundle:                                 `sync\(\d+<\S+/debug\.zip>`,
	} {
		dir := t.TempDir()
		require.NoError(t, os.Mkdir(filepath.Join(dir, "out"), 0o700))
		cmd := exec.Command("strace", "-f", "-qq", "-y", "-e", "trace=/sync|rename", system.Binary(t))
		cmd.Args = append(cmd.Args, strings.Fields(command)...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "XDG_CONFIG_HOME="+dir)
		trace, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", trace)
		require.Regexp(t, "(?s)"+calls, string(trace), command)
	}
}
