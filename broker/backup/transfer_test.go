package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/disktest"
)

const watchedURL = "s3://watched"

// watchedStore counts the requests to a store as S3 would. before, if set, can delay or fail uploads and downloads.
type watchedStore struct {
	backupstore.Store
	before func(ctx context.Context, name string, bytes int) error

	requests, dataReads atomic.Int64
}

// context makes commands find the store at watchedURL.
func (w *watchedStore) context(ctx context.Context) context.Context {
	return backupstore.WithS3(ctx, func(context.Context, string) (backupstore.Store, error) { return w, nil })
}

func (w *watchedStore) request(ctx context.Context, name string, bytes int) error {
	w.requests.Add(1)
	if w.before == nil {
		return nil
	}
	return w.before(ctx, name, bytes)
}

func (w *watchedStore) Create(ctx context.Context, name string, data []byte) error {
	if err := w.request(ctx, name, len(data)); err != nil {
		return err
	}
	return w.Store.Create(ctx, name, data)
}

func (w *watchedStore) Read(ctx context.Context, name string, pos int64, p []byte) error {
	if err := w.request(ctx, name, len(p)); err != nil {
		return err
	}
	if isData(name) {
		w.dataReads.Add(1)
	}
	return w.Store.Read(ctx, name, pos, p)
}

func (w *watchedStore) List(ctx context.Context, prefix string, each func(string, int64)) error {
	var names int64
	defer func() { w.requests.Add(1 + names/1000) }()
	return w.Store.List(ctx, prefix, func(name string, size int64) {
		names++
		each(name, size)
	})
}

func isData(name string) bool { return strings.HasSuffix(name, ".data") }

// newTestFollower returns a follower into watchedURL, whose rounds the caller makes.
func newTestFollower(ctx context.Context, t testing.TB, from cutter) *follower {
	f := &follower{env: quiet(), source: from}
	f.o.Every, f.o.FullEvery = time.Second, 24*time.Hour
	var err error
	f.store, err = OpenStore(ctx, f.env, watchedURL)
	require.NoError(t, err)
	return f
}

// writeBusyChain stores points in each of which every partition of the topic "busy" has a new message of 5 kB.
func writeBusyChain(ctx context.Context, t testing.TB, cl *client.Client, f *follower, count, points int) {
	_, err := cl.CreateTopic(ctx, "busy", []protocol.Setting{partitions(uint64(count)), {ID: protocol.SettingSegmentBytes, Value: segmentBytesFor(points)}}, false)
	require.NoError(t, err)
	p, err := cl.NewProducer()
	require.NoError(t, err)
	for point := range points {
		for n := range count {
			value := fmt.Appendf(nil, "%5000d", point)
			require.NoError(t, p.Async(client.Message{Topic: "busy", Partition: client.Partition(uint32(n)), Value: value}, nil))
		}
		require.NoError(t, p.Flush(ctx))
		require.NoError(t, f.round(ctx))
	}
	require.NoError(t, p.Close(ctx))
}

// segmentBytesFor gives each partition of a busy chain sealed segments too.
func segmentBytesFor(points int) uint64 { return max(64<<10, uint64(points)*2000) }

// busySite is a broker, and a store with a busy chain.
type busySite struct {
	*site
	store *watchedStore
	ctx   context.Context
	disk  *vfs.Mem // the target of restores
}

const busyPoints = 30

func runBusy(t *testing.T, count int, test func(*busySite)) {
	testenv.Run(t, func(t *testing.T) {
		s := &busySite{site: standaloneSite(t, nil), store: &watchedStore{Store: backupstore.Directory(t.TempDir())}, disk: vfs.NewMem()}
		s.ctx = s.store.context(t.Context())
		writeBusyChain(s.ctx, t, s.cl, newTestFollower(s.ctx, t, directorySource(s.disks()[0], nil, time.Now)), count, busyPoints)
		s.store.requests.Store(0)
		s.store.dataReads.Store(0)
		test(s)
	})
}

func (s *busySite) restoreTo(ctx context.Context, disk vfs.FS, flags ...string) outcome {
	s.store.dataReads.Store(0)
	return run(backupfile.WithMount(ctx, "target", disk), nil, append([]string{"restore", watchedURL, "target"}, flags...)...)
}

// finish restores, and checks that the disk then has only the topic, durable and with a number of records.
func (s *busySite) finish(records int64, flags ...string) outcome {
	s.Helper()
	got := s.restoreTo(s.ctx, s.disk, flags...)
	require.Equal(s, cli.ExitOK, got.code, got.stderr)
	require.False(s, backupfile.Exists(s.disk, storeStage))
	disktest.RequireDurable(s.T, s.disk, catalog.Root)
	topics, err := s.disk.ReadDir(catalog.Root)
	require.NoError(s, err)
	require.Len(s, topics, 1)
	for n := 0; backupfile.Exists(s.disk, fmt.Sprint("topics/", topics[0].Name, "/", n)); n++ {
		checked, err := storage.Check(s.disk, fmt.Sprint("topics/", topics[0].Name, "/", n), nil)
		require.NoError(s, err)
		require.Empty(s, checked.Damage)
		require.Empty(s, checked.Notes)
		records -= checked.Records
	}
	require.Zero(s, records)
	return got
}

// interrupt fails a restore after the store has delivered a number of data objects.
func (s *busySite) interrupt(objects int64) {
	var requests atomic.Int64
	s.store.before = func(ctx context.Context, name string, _ int) error {
		if !isData(name) || requests.Add(1) <= objects {
			return nil
		}
		return errors.Join(concurrent.Sleep(ctx, time.Second), fs.ErrPermission)
	}
	got := s.restoreTo(s.ctx, s.disk)
	require.Equal(s, cli.ExitRuntime, got.code)
	require.Contains(s, got.stderr, "run the command again to continue")
	s.store.before = nil
}

func TestRestoreMakesTwoRequestsForAPointOfManyPartitions(t *testing.T) {
	const count, most = 40, 2*busyPoints + 5
	runBusy(t, count, func(s *busySite) {
		s.finish(count * busyPoints)
		require.LessOrEqual(s, s.store.requests.Swap(0), int64(most))

		temporary := s.TempDir()
		s.Setenv("TMPDIR", temporary)
		got := s.command(s.ctx, "topics", "restore", "busy", watchedURL, "--as", "spooled")
		require.Contains(s, got.stdout, "1200 records", got.stderr)
		require.LessOrEqual(s, s.store.requests.Swap(0), int64(most))
		require.NoError(s, os.Remove(temporary), "it is empty")

		got = s.command(s.ctx, "topics", "restore", "busy", watchedURL, "--as", "streamed")
		require.Contains(s, got.stdout, "1200 records", got.stderr)
		require.Contains(s, got.stderr, "no room for a temporary file")
	})
}

func TestInterruptedRestoreDownloadsOnlyWhatItLacks(t *testing.T) {
	runBusy(t, 2, func(s *busySite) {
		s.interrupt(20)
		require.Contains(s, s.finish(2*busyPoints).stderr, "continuing an interrupted restore")
		require.EqualValues(s, busyPoints-20, s.store.dataReads.Load())

		s.disk = vfs.NewMem()
		s.interrupt(20)
		s.disk = s.disk.Crash(rand.New(rand.NewPCG(1, 2)))
		s.finish(2 * busyPoints)

		s.disk = vfs.NewMem()
		s.interrupt(busyPoints - 1)
		s.finish(2*5, "--at", "1/5") // its files are shorter, and fewer
		require.LessOrEqual(s, s.store.dataReads.Load(), int64(1))
	})
}

func TestRestoreThatWasCheckingItsLogsDownloadsOnlyWhatIsDamaged(t *testing.T) {
	runBusy(t, 2, func(s *busySite) {
		ctx, cancel := context.WithCancel(s.ctx)
		defer cancel()
		var moved string
		disk := vfs.Fault(s.disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && strings.HasSuffix(op.Name, backupfile.LogSuffix) && moved == "" {
				moved = op.Name
				cancel()
			}
			return nil
		})
		flags := []string{"--topic", "busy", "--as", "other"}
		require.NotEqual(s, cli.ExitOK, s.restoreTo(ctx, disk, flags...).code)
		changed(s.T, s.disk, moved, func(b []byte) { b[100]++ })
		s.finish(2*busyPoints, flags...)
		require.EqualValues(s, 1, s.store.dataReads.Load())
	})
}

func TestRestoreOutlastsThrottlingAndKeepsOthersOut(t *testing.T) {
	runBusy(t, 1, func(s *busySite) {
		end := time.Now().Add(2 * time.Minute)
		s.store.before = func(_ context.Context, name string, _ int) error {
			if isData(name) && time.Now().Before(end) {
				return backupstore.Throttled(errors.New("SlowDown"))
			}
			return nil
		}
		first := make(chan outcome)
		go func() { first <- s.restoreTo(s.ctx, s.disk) }()
		synctest.Wait()
		require.Contains(s, s.restoreTo(s.ctx, s.disk).stderr, "another restore may be using")
		got := <-first
		require.Equal(s, cli.ExitOK, got.code, got.stderr)
		require.Contains(s, got.stderr, "are repeated for up to 5 minutes: SlowDown")
	})
}

func TestOnlyAnInterruptedRestoreLeavesItsDirectory(t *testing.T) {
	runBusy(t, 1, func(s *busySite) {
		full := vfs.Fault(s.disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpWrite {
				return syscall.ENOSPC
			}
			return nil
		})
		require.NotEqual(s, cli.ExitOK, s.restoreTo(s.ctx, full).code)
		require.False(s, backupfile.Exists(s.disk, storeStage))

		dir := filepath.Join(s.TempDir(), "new")
		for failure, kept := range map[error]bool{fs.ErrPermission: true, fs.ErrNotExist: false} {
			s.store.before = func(_ context.Context, name string, _ int) error {
				if isData(name) {
					return failure
				}
				return nil
			}
			require.NotContains(s, run(s.ctx, nil, "restore", watchedURL, dir).stderr, "not empty")
			_, err := os.Stat(dir)
			require.Equal(s, kept, err == nil, failure)
			require.NoError(s, os.RemoveAll(dir))
		}
	})
}

// The store's checksums cover only what the backup wrote, so the frames are verified too.
func TestRestoreRefusesAStoredSegmentWithADamagedFrame(t *testing.T) {
	runBusy(t, 1, func(s *busySite) {
		found, err := backupstore.Resume(s.ctx, s.store)
		require.NoError(s, err)
		m, err := directorySource(s.disks()[0], nil, time.Now)(s.ctx, nil)
		require.NoError(s, err)
		p := m.sorted()[0].parts[0]
		key := segmentKey(p.dir, &p.manifest.Segments[0], 0)
		file := found.Current.File(key)
		data := make([]byte, file.Size)
		_, err = p.logs[0].file.ReadAt(data, 0)
		data[100]++
		found.Current.Head = m.head
		require.NoError(s, errors.Join(err, m.close(), found.Current.Write(s.ctx, key, file, data), found.Current.Commit(s.ctx, nil, backupstore.ID{})))

		got := s.restoreTo(s.ctx, s.disk)
		require.Equal(s, cli.ExitDamage, got.code, got.stderr)
		require.Contains(s, got.stderr, file.Name+" at 0")
		require.False(s, backupfile.Exists(s.disk, storeStage))
	})
}

// countingConn takes a millisecond for each write, so that requests overlap, and counts the bytes that it receives.
type countingConn struct {
	net.Conn
	received *atomic.Int64
}

func (c countingConn) Write(p []byte) (int, error) {
	time.Sleep(time.Millisecond)
	return c.Conn.Write(p)
}

func (c countingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.received.Add(int64(n))
	return n, err
}

func TestFullCopyOfAClusterFetchesItsDataOnceOverSeveralConnections(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const messages, size = 60, 100 << 10
		s := clusterSite(t, clustertest.Options{Nodes: 1})
		made(t, s.cl, "t", partitions(1))
		for range messages {
			sent(t, s.cl, "t", strings.Repeat("x", size))
		}
		for _, allowed := range []int64{1 + extraConnections, 1} {
			var dials atomic.Int64
			var received [1 + extraConnections]atomic.Int64
			s.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
				n := dials.Add(1)
				if n > allowed {
					return nil, syscall.ECONNREFUSED
				}
				conn, err := s.cluster.Dial(ctx, network, addr)
				return countingConn{conn, &received[n-1]}, err
			}
			store := t.TempDir()
			ctx, stop := context.WithTimeout(t.Context(), 2*time.Minute)
			got := s.command(ctx, "cluster", "backup", "--follow", store, "--every", "1h")
			stop()
			require.Equal(t, cli.ExitOK, got.code, got.stderr)
			require.EqualValues(t, messages, must(t, "restore", store, t.TempDir()).Partitions[0].Records)
			var total int64
			for i := range allowed {
				require.Greater(t, received[i].Load(), int64(size))
				total += received[i].Load()
			}
			require.Less(t, total, int64(messages*size*3/2))
		}
	})
}
