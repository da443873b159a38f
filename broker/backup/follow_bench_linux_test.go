package backup

import (
	"flag"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var (
	benchSize    = flag.String("backup.size", "1GB", "data that a benchmark stores")
	benchNodes   = flag.Int("backup.nodes", 3, "the nodes of a benchmark; 0 = a standalone broker")
	benchDivisor = flag.Int("backup.divisor", 1, "divides BenchmarkFollow's other sizes and times, for a trial")
)

// followBench is real brokers and a real continuous backup.
type followBench struct {
	*testing.B
	addr, data, store string
	every             time.Duration
	follower          *system.Process
	peakKiB           int64 // of all followers
}

func newFollowBench(b *testing.B) *followBench {
	f := &followBench{B: b, data: b.TempDir(), store: b.TempDir(), every: 5 * time.Second / time.Duration(*benchDivisor)}
	args := []string{"--data", f.data}
	if *benchNodes > 0 {
		args = append(args, "--nodes", strconv.Itoa(*benchNodes))
	}
	f.addr = system.Dev(b, args...).Clients()
	return f
}

func (f *followBench) start(args ...string) *system.Process {
	cmd := exec.Command(system.Binary(f), args...)
	cmd.Env = []string{"MILLRACE_ADDR=" + f.addr}
	return system.Start(f, cmd)
}

func (f *followBench) run(format string, args ...any) {
	p := f.start(strings.Fields(fmt.Sprintf(format, args...))...)
	<-p.Done()
	require.Zero(f, p.Wait(f), p.Stderr.String())
}

// follow starts the backup, and waits until it is up to date.
func (f *followBench) follow() {
	args := []string{"cluster", "backup"}
	if *benchNodes == 0 {
		args = []string{"backup", f.data}
	}
	f.follower = f.start(append(args, "--follow", f.store, "--every", f.every.String())...)
	for !strings.Contains(f.follower.Stderr.String(), "up to date") {
		require.False(f, f.follower.Exited(), f.follower.Stderr.String())
		time.Sleep(system.Poll)
	}
}

// stop ends the backup, and notes its peak memory.
func (f *followBench) stop() {
	f.follower.Stop(f)
	f.peakKiB = max(f.peakKiB, int64(f.follower.Cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss))
}

// growth returns the bytes that the store gains by work.
func (f *followBench) growth(work func()) (bytes float64) {
	add := func(sign float64) {
		require.NoError(f, backupstore.Directory(f.store).List(f.Context(), "", func(_ string, size int64) { bytes += sign * float64(size) }))
	}
	add(-1)
	work()
	f.stop()
	f.follow() // which tells when it has caught up
	add(1)
	return bytes
}

// publish counts the tiny messages that are acknowledged one by one for a time, which leaves little to copy.
func (f *followBench) publish(p *client.Producer, d time.Duration) (count float64) {
	for began := time.Now(); time.Since(began) < d; count++ {
		_, err := p.Send(f.Context(), client.Message{Topic: "t", Value: []byte("x")})
		require.NoError(f, err)
	}
	return count
}

func (f *followBench) measure() {
	began := time.Now()
	f.follow()
	f.ReportMetric(time.Since(began).Seconds(), "s/full-copy")
	f.ReportMetric(f.growth(func() { f.run("produce t x") }), "B/one-message")
	n := 20_000 / *benchDivisor
	f.ReportMetric(f.growth(func() { f.run("bench produce --topic t --keep --size 1000 -n %d", n) })/float64(n*1000), "stored/published")
	f.stop()

	cl, err := client.Open(f.Context(), f.addr)
	require.NoError(f, err)
	defer cl.Close()
	p, err := cl.NewProducer()
	require.NoError(f, err)
	f.publish(p, f.every/20) // connects
	without := f.publish(p, f.every/2)
	f.follow()
	with := f.publish(p, f.every) // covers one round
	f.stop()
	without += f.publish(p, f.every/2)
	cpu := f.follower.Cmd.ProcessState.UserTime() + f.follower.Cmd.ProcessState.SystemTime()
	f.ReportMetric(with/without, "publish-rate-kept")
	f.ReportMetric(cpu.Seconds()/2, "CPU-s/round") // of the command; one of the two rounds follows a restart
	f.ReportMetric(float64(f.peakKiB)/1024, "peak-MiB")
	f.ReportMetric(0, "ns/op")
	f.run("backups ls %s", f.store)
}

// BenchmarkFollow measures the costs that docs/operations/benchmarks.md states. Run it with -benchtime 1x.
func BenchmarkFollow(b *testing.B) {
	b.Run("data", func(b *testing.B) {
		f := newFollowBench(b)
		f.run("topics create t")
		f.fill()
		f.measure()
	})
	b.Run("partitions", func(b *testing.B) {
		f := newFollowBench(b)
		f.run("topics create t")
		f.run("topics create idle --partitions %d --timeout 2m", 1000 / *benchDivisor)
		f.measure()
	})
	b.Run("jobs", func(b *testing.B) {
		f := newFollowBench(b)
		f.run("topics create t")
		f.run("subs create t w")
		f.run("bench produce --topic t --keep -n %d", 1_000_000 / *benchDivisor)
		f.measure()
	})
}
