package overload

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// limits are those of one process. Zero means none.
type limits struct {
	cores  float64
	memory int64 // bytes
}

// runner starts brokers within the limits.
func (l limits) runner(t *testing.T) system.Runner {
	return func(program string, args ...string) *system.Server {
		cmd, started := system.ConfinedCommand(t, system.Limits{Cores: l.cores, Memory: l.memory}, program, args...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		s := system.StartServer(t, cmd)
		started(s.Process)
		return s
	}
}

// memoryOf returns a field of /proc/PID/status in bytes, such as RssAnon or VmHWM.
func memoryOf(t testing.TB, n *system.Node, field string) int64 {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.Cmd.Process.Pid))
	require.NoError(t, err, "the process has exited")
	_, rest, _ := strings.Cut(string(text), field+":")
	var kib int64
	_, err = fmt.Sscan(rest, &kib)
	require.NoError(t, err)
	return kib << 10
}
