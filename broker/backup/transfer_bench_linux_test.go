package backup

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// These benchmarks measure the transfers in docs/operations/benchmarks.md#backups. Run each by itself:
//
//	go test ./broker/backup -run '^$' -bench Directory -benchtime 1x -timeout 1h -backup.size 10GB -backup.nodes 0
//	go test ./broker/backup -run '^$' -bench SlowStore -benchtime 1x -timeout 1h -backup.size 300MB -backup.nodes 0
//	go test ./broker/backup -run '^$' -bench BusyChain -benchtime 1x -timeout 1h -backup.nodes 0

var (
	benchPartitions = flag.Int("backup.partitions", 1, "partitions that share -backup.size")
	benchPoints     = flag.Int("backup.points", pointsOfADay, "points of BenchmarkBusyChain, each with 0.5 MB")
)

const pointsOfADay = 24 * 60 * 60 / 5

// fill publishes -backup.size, and returns it.
func (f *followBench) fill() (megabytes float64) {
	size, err := parse.Size(*benchSize)
	require.NoError(f, err)
	if *benchNodes > 0 { // a backup reads only the leader, so more replicas would only slow the preparation
		f.run("topics create bulk --partitions %d --replicas 1", *benchPartitions)
	} else {
		f.run("topics create bulk --partitions %d", *benchPartitions)
	}
	f.run("bench produce --topic bulk --keep --size 10000 --clients 4 --timeout 2m -n %d", size/10_000)
	f.ReportMetric(0, "ns/op")
	return float64(size) / 1e6
}

func (f *followBench) client() *client.Client {
	cl, err := client.Open(f.Context(), f.addr)
	require.NoError(f, err)
	f.Cleanup(func() { require.NoError(f, cl.Close()) })
	return cl
}

// source is that of a follower in this process.
func (f *followBench) source() cutter {
	if *benchNodes == 0 {
		return FromDirectory(quiet(), f.data, Options{}).cut
	}
	return (&clusterSource{cl: f.client(), now: time.Now}).cut
}

// seconds returns how long work takes once the disks are idle.
func seconds(work func()) float64 {
	syscall.Sync()
	began := time.Now()
	work()
	return time.Since(began).Seconds()
}

// secondsToFirstPoint is seconds for a full copy, without what the backup does after it has stored the point.
func (f *followBench) secondsToFirstPoint(backUp func()) float64 {
	syscall.Sync()
	began := time.Now()
	backUp()
	f.ReportMetric(time.Since(began).Seconds(), "first-round-s")
	first, _, err := backupstore.Span(f.Context(), backupstore.Directory(f.store))
	require.NoError(f, err)
	record, err := os.Stat(fmt.Sprintf("%s/chain-%08d/%09d.record", f.store, first.Chain, first.Number))
	require.NoError(f, err)
	return record.ModTime().Sub(began).Seconds()
}

// reportUsage reports the CPU time and the peak memory of a process that has ended.
func reportUsage(b *testing.B, name string, state *os.ProcessState) {
	b.ReportMetric((state.UserTime() + state.SystemTime()).Seconds(), name+"-CPU-s")
	b.ReportMetric(float64(state.SysUsage().(*syscall.Rusage).Maxrss)/1024, name+"-MiB")
}

// restore runs the command, and returns the directory that it has made.
func (f *followBench) restore() (dir string, process *system.Process) {
	dir = filepath.Join(f.TempDir(), "restored")
	process = f.start("restore", f.store, dir)
	<-process.Done()
	require.Zero(f, process.Wait(f), process.Stderr.String())
	return dir, process
}

// BenchmarkDirectory compares a full copy and a restore with cp and sync of the same logs. It needs three times
// -backup.size on the disk.
func BenchmarkDirectory(b *testing.B) {
	f := newFollowBench(b)
	megabytes := f.fill()
	copying := f.secondsToFirstPoint(f.follow)
	f.stop()
	reportUsage(b, "copy", f.follower.Cmd.ProcessState)

	var dir string
	var process *system.Process
	restoring := seconds(func() { dir, process = f.restore() })
	reportUsage(b, "restore", process.Cmd.ProcessState)

	require.NoError(b, os.RemoveAll(f.store))
	cp := exec.Command("cp", "-r", "--reflink=never", dir, b.TempDir())
	plain := seconds(func() {
		require.NoError(b, cp.Run())
		syscall.Sync()
	})
	b.ReportMetric(cp.ProcessState.SystemTime().Seconds(), "cp-CPU-s")
	b.ReportMetric(megabytes/plain, "cp-MB/s")
	b.ReportMetric(megabytes/copying, "copy-MB/s")
	b.ReportMetric(megabytes/restoring, "restore-MB/s")
	b.ReportMetric(plain/copying, "copy/cp")
	b.ReportMetric(plain/restoring, "restore/cp")
}

// BenchmarkSlowStore makes a full copy and a restore with a store that allows 1 MB/s on a connection.
func BenchmarkSlowStore(b *testing.B) {
	f := newFollowBench(b)
	megabytes := f.fill()
	store := &watchedStore{Store: backupstore.Directory(f.store), before: func(ctx context.Context, _ string, bytes int) error {
		return concurrent.Sleep(ctx, 20*time.Millisecond+time.Duration(bytes)*time.Microsecond)
	}}
	ctx := store.context(b.Context())
	follower := newTestFollower(ctx, b, f.source())
	b.ReportMetric(megabytes/f.secondsToFirstPoint(func() { require.NoError(b, follower.round(ctx)) }), "copy-MB/s")
	b.ReportMetric(megabytes/seconds(func() {
		got := run(ctx, nil, "restore", watchedURL, b.TempDir())
		require.Equal(b, cli.ExitOK, got.code, got.stderr)
	}), "restore-MB/s")
}

// BenchmarkBusyChain counts the requests that restore a chain in which 100 partitions grow by 5 kB in each point.
func BenchmarkBusyChain(b *testing.B) {
	f := newFollowBench(b)
	store := &watchedStore{Store: backupstore.Directory(f.store)}
	ctx := store.context(b.Context())
	writeBusyChain(ctx, b, f.client(), newTestFollower(ctx, b, f.source()), 100, *benchPoints)

	// This comes first, because the peak memory of a process is at least that of its parent.
	dir, process := f.restore()
	reportUsage(b, "restore", process.Cmd.ProcessState)
	require.NoError(b, os.RemoveAll(dir))

	store.requests.Store(0)
	got := run(ctx, nil, "restore", watchedURL, dir)
	require.Equal(b, cli.ExitOK, got.code, got.stderr)
	b.ReportMetric(float64(store.requests.Load()), "requests")
	b.ReportMetric(float64(store.requests.Load())*pointsOfADay/float64(*benchPoints), "requests/day")
	b.ReportMetric(0, "ns/op")
}
