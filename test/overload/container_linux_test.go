package overload

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// limits are those of one process. Zero means none.
type limits struct {
	cores  float64
	memory int64 // bytes
}

// container is a server that runs within limits.
type container struct{ *system.Server }

// startContainer starts a broker or gateway within limits, and does not wait until it listens.
func startContainer(t *testing.T, l limits, program string, args ...string) container {
	cmd, started := system.ConfinedCommand(t, system.Limits{Cores: l.cores, Memory: l.memory}, program, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	c := container{system.StartServer(t, cmd)}
	started(c.Process)
	return c
}

// cpu returns the CPU time of the process, or 0 after its exit.
func (c container) cpu() time.Duration { return system.CPUTime(c.Process) }

// memory returns a field of /proc/PID/status in bytes, such as RssAnon or VmHWM.
func (c container) memory(t *testing.T, field string) int64 {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", c.Cmd.Process.Pid))
	require.NoError(t, err, "the process has exited")
	_, rest, _ := strings.Cut(string(text), field+":")
	var kib int64
	_, err = fmt.Sscan(rest, &kib)
	require.NoError(t, err)
	return kib << 10
}
