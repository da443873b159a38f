package debian

import (
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// unitSettings returns the values of each setting of the service.
func unitSettings(t *testing.T) map[string][]string {
	settings := map[string][]string{}
	for line := range strings.Lines(read(t, "../systemd/millrace.service")) {
		if name, value, ok := strings.Cut(strings.TrimSpace(line), "="); ok {
			settings[name] = append(settings[name], value)
		}
	}
	return settings
}

// The broker reads somaxconn and meminfo in /proc, and its memory limit in /sys/fs/cgroup.
func TestUnitHidesNothingThatTheBrokerReads(t *testing.T) {
	settings := unitSettings(t)
	for _, name := range []string{"ProcSubset", "InaccessiblePaths", "TemporaryFileSystem"} {
		require.Empty(t, settings[name], name)
	}
}

func TestReloadNeedsOnlyTheShell(t *testing.T) {
	system.Test(t)
	reload := unitSettings(t)["ExecReload"]
	script, ok := strings.CutPrefix(reload[len(reload)-1], "/bin/sh -c ")
	require.True(t, ok, "every Debian system has /bin/sh")

	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP) // also works under nohup, where a child process would ignore it
	defer signal.Stop(hangups)
	kill := exec.Command("/bin/sh", "-c", strings.Trim(script, "'"))
	kill.Env = []string{"PATH=" + t.TempDir(), "MAINPID=" + strconv.Itoa(os.Getpid())}
	require.NoError(t, kill.Run())
	<-hangups
}
