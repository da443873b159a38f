package kafkabench

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// WarmUp records Kafka's turns before a row was measured.
type WarmUp struct {
	Steady    bool      `json:"steady"`    // false if the time ran out first
	CPU       []float64 `json:"cpu_us"`    // per message
	Compiling []float64 `json:"compiling"` // the share of the JIT compiler in Kafka's CPU time
}

// add records a turn. Kafka is steady when two turns cost at least 95 % of the two before them. Noise can cause that
// early, so its compiler must also be nearly idle.
func (w *WarmUp) add(cpu, compiling float64) {
	w.CPU = append(w.CPU, cpu)
	w.Compiling = append(w.Compiling, compiling)
	n := len(w.CPU)
	if n < 4 {
		return
	}
	falling := w.CPU[n-1]+w.CPU[n-2] < 0.95*(w.CPU[n-3]+w.CPU[n-4])
	w.Steady = !falling && (w.Compiling[n-1]+w.Compiling[n-2])/2 < 0.1
}

// warmUp takes turns until Kafka is steady, or until only the time for a number of further turns is left before end.
func (c *contender) warmUp(ctx context.Context, end time.Time, reserved int) (WarmUp, error) {
	var w WarmUp
	shortest := patience
	for {
		began := time.Now()
		compilerBefore, allBefore := threadTimes(c.server.brokers)
		turn, err := c.turn(ctx)
		if err != nil {
			return w, err
		}
		compiler, all := threadTimes(c.server.brokers)
		w.add(turn.Load.CPU+turn.Read.CPU, float64(compiler-compilerBefore)/float64(max(all-allBefore, 1)))
		shortest = min(shortest, time.Since(began))
		// The first turns are slow, and say little about the time that later ones need.
		needed := time.Duration(reserved) * min(shortest, 2*c.window)
		if w.Steady || time.Until(end) < needed {
			return w, nil
		}
	}
}

// threadTimes returns the CPU time of the compiler threads of JVMs, and that of all their threads.
func threadTimes(pids []int) (compiler, all time.Duration) {
	for _, pid := range pids {
		files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid)) // the pattern is valid
		for _, file := range files {
			stat, err := os.ReadFile(file)
			if err != nil {
				continue // the thread has ended
			}
			fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
			var user, system time.Duration
			if _, err := fmt.Sscan(string(fields[11])+" "+string(fields[12]), &user, &system); err != nil {
				continue
			}
			used := (user + system) * 10 * time.Millisecond
			all += used
			if bytes.Contains(stat, []byte(" CompilerThre")) {
				compiler += used
			}
		}
	}
	return compiler, all
}
