package consume

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"

	"github.com/millrace-mq/millrace/internal/platform"
)

// liveGroups returns, by session ID, the process groups of those Unix sessions that still have a process. A signal can
// be sent to a group but not to a session, so the groups are found by scanning /proc. Without Linux's /proc it finds
// only the group of each session's leader.
func liveGroups(sessions []int) map[int][]int {
	live := map[int][]int{}
	entries, err := os.ReadDir("/proc")
	if runtime.GOOS != "linux" || err != nil || len(entries) == 0 {
		for _, id := range sessions {
			if platform.SignalGroup(id, 0) == nil {
				live[id] = []int{id}
			}
		}
		return live
	}
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		session, err := platform.SessionOf(pid)
		if err != nil || !slices.Contains(sessions, session) || zombie(pid) {
			continue
		}
		if group, err := platform.GroupOf(pid); err == nil && !slices.Contains(live[session], group) {
			live[session] = append(live[session], group)
		}
	}
	return live
}

// zombie reports whether a process has exited but has not been reaped. Such a process must not be waited for, because
// in a container without an init process it stays forever. A zombie with further threads is still running.
func zombie(pid int) bool {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	return err == nil && bytes.Contains(status, []byte("\nState:\tZ")) && bytes.Contains(status, []byte("\nThreads:\t1\n"))
}
