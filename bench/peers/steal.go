package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
)

// The rule for a virtual machine whose host is busy. It looks neither at the side nor at the result of a turn.
const (
	stealLimit   = 0.1 // a turn is void if the host took this share of the machine's CPU time
	mostAttempts = 10  // at one turn
)

var errDisturbed = errors.New("the host took much of the CPU time in a measured turn; repeat the row when the host is quiet")

func (t Turn) disturbed() bool { return t.Stolen >= stealLimit }

// undisturbed makes take repeat a turn that the host disturbed. If it disturbs every attempt, the last one counts.
func (r *run) undisturbed(take turnFunc) turnFunc {
	return func(ctx context.Context) (Turn, error) {
		for attempt := 1; ; attempt++ {
			turn, err := take(ctx)
			if err != nil || !turn.disturbed() || attempt == mostAttempts || r.trial() {
				return turn, err
			}
			fmt.Fprintf(r.log, "repeating a turn in which the host took %.2f of the CPU time\n", turn.Stolen)
		}
	}
}

// cpuTicks is the time of all cores since the machine started, including their idle time.
type cpuTicks struct{ stolen, all int64 }

// parseCPUTicks takes the text of /proc/stat.
func parseCPUTicks(stat string) (t cpuTicks, err error) {
	// Steal is the eighth column. The later ones repeat parts of the first two.
	const columns = 8
	numbers := strings.NewReader(strings.TrimPrefix(stat, "cpu"))
	for range columns {
		if _, err := fmt.Fscan(numbers, &t.stolen); err != nil {
			return t, fmt.Errorf("/proc/stat: %w", err)
		}
		t.all += t.stolen
	}
	return t, nil
}

func readCPUTicks() (cpuTicks, error) {
	stat, err := os.ReadFile("/proc/stat")
	if err != nil {
		return cpuTicks{}, err
	}
	return parseCPUTicks(string(stat))
}

// stolenDuring returns the share of the machine's CPU time that the host took while work ran.
func stolenDuring(work func() error) (float64, error) {
	before, err := readCPUTicks()
	if err != nil {
		return 0, err
	}
	if err := work(); err != nil {
		return 0, err
	}
	after, err := readCPUTicks()
	return float64(after.stolen-before.stolen) / float64(max(after.all-before.all, 1)), err
}
