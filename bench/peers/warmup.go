package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

const (
	steadyTurns  = 3   // turns that are averaged
	idleCompiler = 0.1 // of Kafka's CPU time
	fsyncEvery   = 6   // turns of a warm-up for each one with fsync

	longestWarmUpTurn = time.Second

	// The limits for each node of Kafka. They only end a warm-up early: the measured turns decide whether Kafka was warm.
	rowWarmUp = 25 * time.Second
	coldStart = 25 * time.Second // added for the first row of a new Kafka

	// repeatTime is how long a row may repeat turns in which Kafka was cold, for each node.
	repeatTime = 2 * time.Minute
)

// warmUpLimit returns how long the next row may warm Kafka up.
func (r *run) warmUpLimit() time.Duration {
	perNode := rowWarmUp
	if r.kafkaIsNew {
		perNode += coldStart
	}
	return cmp.Or(r.warmUp, r.scaled(perNode*time.Duration(r.kafka.nodes())))
}

// cold reports whether Kafka's JIT compiler was busy in the turn.
func (t Turn) cold() bool { return t.Compiling >= idleCompiler }

var errCold = errors.New("the JIT compiler of Kafka was busy in a measured turn; repeat the row with a longer -warm-up")

// WarmUp records Kafka's turns before a row was measured.
type WarmUp struct {
	Steady    bool      `json:"steady"`    // false if the time ran out first
	CPU       []float64 `json:"cpu_us"`    // per message
	Compiling []float64 `json:"compiling"` // the share of the JIT compiler in Kafka's CPU time
}

// add records a turn. Kafka is steady when its last turns cost at least 95 % of those before them. Noise can cause that
// early, so its compiler must also be nearly idle.
func (w *WarmUp) add(cpu, compiling float64) {
	w.CPU = append(w.CPU, cpu)
	w.Compiling = append(w.Compiling, compiling)
	last := len(w.CPU) - steadyTurns
	if last < steadyTurns {
		return
	}
	falling := mean(w.CPU[last:]) < 0.95*mean(w.CPU[last-steadyTurns:last])
	w.Steady = !falling && mean(w.Compiling[last:]) < idleCompiler
}

func mean(values []float64) float64 {
	sum := 0.0
	for _, v := range values {
		sum += v
	}
	return sum / float64(len(values))
}

type turnFunc func(context.Context) (Turn, error)

// extend takes turns until Kafka is steady, or until end. withFsync is nil if the row has no such side. It takes part
// because the JVM discards compiled code when that first reaches a new branch.
func (w *WarmUp) extend(ctx context.Context, plain, withFsync turnFunc, end time.Time) error {
	for n := 1; ; n++ {
		if withFsync != nil && n%fsyncEvery == 1 {
			if _, err := withFsync(ctx); err != nil {
				return err
			}
		}
		turn, err := plain(ctx)
		if err != nil {
			return err
		}
		w.add(turn.Load.CPU+turn.Read.CPU, turn.Compiling)
		if w.Steady || !time.Now().Before(end) {
			return nil
		}
	}
}

// thread is a thread of a JVM.
type thread struct {
	id       int
	nice     int
	compiler bool
	cpu      time.Duration
}

func threads(pids []int) (all []thread) {
	for _, pid := range pids {
		files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid)) // the pattern is valid
		for _, file := range files {
			if t, err := readThread(file); err == nil { // otherwise it has ended
				all = append(all, t)
			}
		}
	}
	return all
}

func readThread(statFile string) (t thread, err error) {
	stat, err := os.ReadFile(statFile)
	if err != nil {
		return t, err
	}
	id, _, _ := bytes.Cut(stat, []byte(" "))
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	numbers := fmt.Sprintf("%s %s %s %s", id, fields[11], fields[12], fields[16])
	var userTicks, systemTicks time.Duration
	_, err = fmt.Sscan(numbers, &t.id, &userTicks, &systemTicks, &t.nice)
	t.cpu = (userTicks + systemTicks) * 10 * time.Millisecond
	t.compiler = bytes.Contains(stat, []byte(" CompilerThre"))
	return t, err
}

// threadTimes returns the CPU time of the compiler threads of JVMs, and that of all their threads.
func threadTimes(pids []int) (compiler, all time.Duration) {
	for _, t := range threads(pids) {
		all += t.cpu
		if t.compiler {
			compiler += t.cpu
		}
	}
	return compiler, all
}

// favorCompilers raises the priority of the compiler threads of JVMs until restore is called. On few cores they
// otherwise wait behind the load, and a warm-up takes much longer. It has no effect without CAP_SYS_NICE.
func favorCompilers(pids []int) (restore func()) {
	const steps = 10
	all := threads(pids)
	raise := func(by int) {
		for _, t := range all {
			if t.compiler {
				_ = unix.Setpriority(unix.PRIO_PROCESS, t.id, t.nice-by)
			}
		}
	}
	raise(steps)
	return func() { raise(0) }
}
