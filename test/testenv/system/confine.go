package system

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// This file limits the CPU and memory of a test's process, as a container does. It needs Linux.

var cgroupParent = flag.String("cgroup", "", "a delegated cgroup `directory` for the servers' groups; default: the test's own cgroup")

// quotaPeriod is the kernel's default period of a CPU quota, in microseconds.
const quotaPeriod = 100_000

// Limits are those of one process. Zero means none.
type Limits struct {
	Cores  float64
	Memory int64 // bytes
}

// ConfinedCommand returns a command that runs in cgroups of its own, and a function that must be given its process. If the
// machine allows no cgroups, it imitates the limits and logs that.
func ConfinedCommand(t *testing.T, l Limits, program string, args ...string) (cmd *exec.Cmd, started func(*Process)) {
	groups := cgroups{}
	var env []string
	if l.Memory > 0 {
		size := fmt.Sprint(l.Memory)
		if err := groups.limit(t, "memory", "memory.limit_in_bytes", "memory.max", size); err != nil {
			t.Logf("no kernel limit on memory, only GOMEMLIMIT: %v", err)
			env = append(env, fmt.Sprint("GOMEMLIMIT=", l.Memory/4*3))
		}
	}
	imitateQuota := false
	if l.Cores > 0 {
		quota := fmt.Sprint(int(l.Cores * quotaPeriod))
		if err := groups.limit(t, "cpu", "cpu.cfs_quota_us", "cpu.max", quota); err != nil {
			t.Logf("no kernel limit on CPU, imitated with SIGSTOP: %v", err)
			env = append(env, "GOMAXPROCS=2")
			imitateQuota = true
		}
	}
	// The server reads its limits when it starts, so a shell joins the groups first.
	command := append([]string{program}, args...)
	for _, dir := range groups {
		command = append([]string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, dir}, command...)
	}
	cmd = exec.Command(command[0], command[1:]...)
	cmd.Env = env
	return cmd, func(p *Process) {
		if imitateQuota {
			go throttle(p, l.Cores)
		}
	}
}

// cgroups are the directories of one container, by their parent.
type cgroups map[string]string

// limit writes a value to the file of cgroup v1 or v2, in a new group below the test's own.
func (g cgroups) limit(t *testing.T, controller, fileV1, fileV2, value string) error {
	parent, err := parentCgroup(controller)
	if err != nil {
		return err
	}
	dir := g[parent]
	if dir == "" {
		if dir, err = os.MkdirTemp(parent, "millrace-overload-"); err != nil {
			return err
		}
		t.Cleanup(func() {
			if err := os.Remove(dir); err != nil {
				t.Error(err)
			}
		})
	}
	for _, name := range []string{fileV1, fileV2} {
		file := filepath.Join(dir, name)
		if _, err := os.Stat(file); err == nil {
			g[parent] = dir
			return os.WriteFile(file, []byte(value), 0)
		}
	}
	return fmt.Errorf("%s does not delegate the %s controller", parent, controller)
}

func parentCgroup(controller string) (string, error) {
	if *cgroupParent != "" {
		return *cgroupParent, nil
	}
	text, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return "", err
	}
	for line := range strings.Lines(string(text)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3) // hierarchy, controllers, path
		v2 := fields[1] == ""                                     // it is listed last
		if v2 || slices.Contains(strings.Split(fields[1], ","), controller) {
			return filepath.Join("/sys/fs/cgroup", fields[1], fields[2]), nil
		}
	}
	return "", fmt.Errorf("the machine has no %s controller", controller)
}

// throttle stops the process whenever it has used more than its share of CPU time, until it exits.
func throttle(p *Process, cores float64) {
	const burst = 30 * time.Millisecond
	var allowed time.Duration
	for !p.Exited() {
		began := time.Now()
		time.Sleep(10 * time.Millisecond)
		used := CPUTime(p)
		allowed = min(allowed+time.Duration(float64(time.Since(began))*cores), used+burst)
		signal := syscall.SIGCONT
		if used > allowed {
			signal = syscall.SIGSTOP
		}
		_ = p.Cmd.Process.Signal(signal) // it may have exited
	}
}

// CPUTime returns the CPU time of the process, or 0 after its exit.
func CPUTime(p *Process) (total time.Duration) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.Cmd.Process.Pid))
	if err != nil {
		return 0
	}
	for _, field := range strings.Fields(string(text))[13:15] { // user and system time
		ticks, _ := strconv.Atoi(field) // the kernel writes numbers
		total += time.Duration(ticks) * 10 * time.Millisecond
	}
	return total
}
