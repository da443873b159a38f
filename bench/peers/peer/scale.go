package peer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// ScaleTable is measurements of millrace alone. Each runs once, on fresh data, and returns a row's cells.
type ScaleTable struct {
	header string
	rows   []func(*trial) string
}

// ScaleTables are the tables by their names.
var ScaleTables = map[string]ScaleTable{"cost": costTable}

// Print measures the rows and prints them as Markdown. scale is a factor of their sizes and waits.
func (s ScaleTable) Print(ctx context.Context, out io.Writer, parent string, scale float64) error {
	runtime.LockOSThread() // the brokers die with the thread that started them
	defer runtime.UnlockOSThread()
	fmt.Fprintf(out, "| %s |\n|---%s|\n", s.header, strings.Repeat("|---", strings.Count(s.header, "|")))
	for i, row := range s.rows {
		dir, err := os.MkdirTemp(parent, "peers-scale-")
		if err != nil {
			return err
		}
		cells, err := (&trial{dir: dir, scale: scale}).run(ctx, row)
		if err := errors.Join(err, os.RemoveAll(dir)); err != nil {
			return fmt.Errorf("row %d: %w", i+1, err)
		}
		fmt.Fprintf(out, "| %s |\n", cells)
	}
	return nil
}

// trial is the run of one row. Like a test, it ends at its first failure: must and get panic with a trialFailure,
// so only the row's goroutine may call them.
type trial struct {
	ctx   context.Context
	dir   string
	scale float64
	admin *client.Client
}

type trialFailure struct{ error }

const (
	trialLimit = 10 * time.Minute
	restTime   = 25 * time.Second // until idle logs are closed
	idlePeriod = 10 * time.Second // between the heartbeats of an idle group
	mib        = 1 << 20
)

func (t *trial) run(ctx context.Context, row func(*trial) string) (_ string, err error) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case trialFailure:
			err = p.error
		default:
			panic(p)
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, trialLimit)
	defer cancel()
	t.ctx = ctx
	return row(t), nil
}

func must(err error) {
	if err != nil {
		panic(trialFailure{err})
	}
}

func get[T any](v T, err error) T {
	must(err)
	return v
}

func (t *trial) scaled(n int) int { return max(1, int(float64(n)*t.scale)) }

// sleep waits for d, or less at a small scale.
func (t *trial) sleep(d time.Duration) {
	must(concurrent.Sleep(t.ctx, time.Duration(float64(d)*min(t.scale, 1))))
}

// until polls. It pauses for four times as long as a poll takes, within bounds, so that it adds little load.
func (t *trial) until(maxPause time.Duration, done func() bool) {
	for began := time.Now(); !done(); began = time.Now() {
		must(concurrent.Sleep(t.ctx, min(max(10*time.Millisecond, 4*time.Since(began)), maxPause)))
	}
}

func (t *trial) create(topic string, partitions int) {
	get(t.admin.EnsureTopic(t.ctx, topic, client.TopicPartitions(partitions)))
}

func (t *trial) stat(c *client.Client, name string) int {
	stats := get(c.Stats(t.ctx))
	return int(stats.Get(name))
}

// idleCPU returns what the busiest process uses during idlePeriod, in percent of a core.
func (t *trial) idleCPU(processes ...*Process) float64 {
	var before []time.Duration
	for _, p := range processes {
		before = append(before, p.usage().CPU)
	}
	period := seconds(func() { t.sleep(idlePeriod) })
	var most time.Duration
	for i, p := range processes {
		most = max(most, p.usage().CPU-before[i])
	}
	return 100 * most.Seconds() / period
}

func seconds(f func()) float64 {
	began := time.Now()
	f()
	return time.Since(began).Seconds()
}

func (p *Process) usage() gauge.Usage { return get(gauge.ReadUsage(p.PID())) }

func (p *Process) peakMiB() int { return int(p.usage().RSSPeak / mib) }

func (p *Process) descriptors() int { return len(get(os.ReadDir(fmt.Sprintf("/proc/%d/fd", p.PID())))) }

// end signals the program, and waits for it without a limit. It must exit with 0 unless it is killed.
func (p *Process) end(s syscall.Signal) {
	must(p.cmd.Process.Signal(s))
	err := p.cmd.Wait()
	if s != syscall.SIGKILL {
		must(err)
	}
}
