package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// command runs a command line against the site.
func (s *site) command(ctx context.Context, args ...string) outcome {
	var stdout, stderr bytes.Buffer
	code := cli.Run(ctx, []cli.Command{Cluster, RestoreTopic}, append(args, "--addr", s.addr), cli.World{Stdout: &stdout, Stderr: &stderr, Now: time.Now, Dialer: s.dial})
	return outcome{code, stdout.String(), stderr.String()}
}

// follower returns a new process's follower, whose rounds the test makes.
func (s *site) follower(store string) *follower {
	f := &follower{env: quiet(), store: backupstore.Directory(store)}
	f.o.Every, f.o.FullEvery = time.Second, 24*time.Hour
	f.source = (&clusterSource{cl: s.cl, now: time.Now}).cut
	if s.cluster == nil {
		f.source = func(ctx context.Context, resume resumeFunc) (*snapshot, error) {
			return directorySource(s.disks()[0], nil, time.Now)(ctx, resume)
		}
	}
	return f
}

// point makes a round, and returns a value for --at that selects it.
func (s *site) point(f *follower) string {
	s.Helper()
	require.NoError(s, f.round(s.Context()))
	defer testenv.Sleep(time.Millisecond)
	return time.Now().Format(time.RFC3339Nano)
}

// brokerAt restores a point in memory, and calls check with a client of the result.
func brokerAt(t *testing.T, store, at string, check func(*client.Client)) {
	t.Helper()
	in, err := openInput(t.Context(), quiet(), store, nil, PointOptions{At: at})
	require.NoError(t, err)
	r := restorer{tree: vfs.NewMem(), stage: "stage"}
	require.NoError(t, in.finish(r.unpack(t.Context(), in, backupfile.Options{Now: time.Now})))
	require.NoError(t, r.moveIntoEmpty("memory"))
	b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = r.tree }})
	cl := b.Client()
	check(cl)
	require.NoError(t, cl.Close())
	b.Stop()
}

func TestPurgeIsUndoneFromAFollowedCluster(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := clusterSite(t, clustertest.Options{}), t.TempDir()
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan outcome)
		go func() {
			ended <- s.command(ctx, "cluster", "backup", "--follow", store, "--every", "1s", "--full-every", "2s", "--keep", "5s")
		}()
		made(t, s.cl, "jobs", partitions(1))
		made(t, s.cl, "other", partitions(1))
		sent(t, s.cl, "jobs", "done", "purged")
		s.settle("jobs", false)
		testenv.Sleep(7500 * time.Millisecond)
		_, err := s.cl.PurgeSubscription(ctx, "jobs", "w")
		require.NoError(t, err)
		testenv.Sleep(2 * time.Second)
		stop()
		got := <-ended
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.NoDirExists(t, filepath.Join(store, "chain-00000001"))

		got = s.command(t.Context(), "topics", "restore", "jobs", store, "--at", "-2100ms", "--as", "before", "-o", "json")
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Contains(t, got.stdout, `"point":"`)
		require.Equal(t, "purged", s.settle("before", false))
		require.Equal(t, cli.ExitOK, run(t.Context(), nil, "backups", "verify", store, "--max-age", "5s").code)
		require.Equal(t, cli.ExitRuntime, run(t.Context(), nil, "backups", "verify", store, "--max-age", "1ms").code)
	})
}

func TestRoundsStoreOnlyWhatIsNew(t *testing.T) {
	onEachSite(t, func(s *site) {
		store := s.TempDir()
		made(s.T, s.cl, "t", partitions(1), protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10})
		for range 5 {
			sent(s.T, s.cl, "t", strings.Repeat("x", 25<<10))
		}
		f := s.follower(store)
		s.point(f)
		s.point(f)
		require.Equal(s, 1, f.current.Last().Number, "an idle round stores nothing")
		if c := s.cluster; c != nil {
			c.Transfer("t", 0, c.Others(c.Leader("t", 0))[0])
		}
		sent(s.T, s.cl, "t", "new")
		f = s.follower(store)
		brokerAt(s.T, store, s.point(f), func(cl *client.Client) { require.Len(s, values(s.T, cl, "t"), 6) })
		require.Less(s, f.metrics.bytes.Load(), int64(2<<10))
	})
}

func TestFrameIsRecognizedOnAnotherReplica(t *testing.T) {
	sum := func(stamp protocol.Stamp) uint64 {
		var batch protocol.Batch
		require.NoError(t, batch.Add(nil, []byte("a"), nil))
		f := protocol.Frame(batch.Seal())
		stamp.Apply(f)
		return frameSum(f)
	}
	require.Equal(t, sum(protocol.Stamp{SettledLag: 1}), sum(protocol.Stamp{SettledLag: protocol.LagUnknown}))
	require.NotEqual(t, sum(protocol.Stamp{Term: 1}), sum(protocol.Stamp{Term: 2}))
}

func TestFramesAfterTheCutAreLeftOutWithACoarseClock(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := standaloneSite(t, nil), t.TempDir()
		sent(t, s.cl, "t", "before")
		f := s.follower(store)
		cut := f.source
		f.source = func(ctx context.Context, resume resumeFunc) (*snapshot, error) {
			m, err := cut(ctx, resume)
			require.True(t, time.Now().After(m.head.Cut))
			sent(t, s.cl, "t", "after")
			return m, err
		}
		brokerAt(t, store, s.point(f), func(cl *client.Client) { require.Equal(t, []string{"before"}, values(t, cl, "t")) })
	})
}

func TestTopicCreatedInTheTickOfTheCutIsCopied(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := standaloneSite(t, nil), t.TempDir()
		f, done := s.follower(store), make(chan error)
		go func() { done <- f.round(t.Context()) }()
		synctest.Wait()
		made(t, s.cl, "t", partitions(1))
		require.NoError(t, <-done)
		require.Equal(t, 1, must(t, "restore", store, t.TempDir()).Topics)
	})
}

func TestIdleLogsAreNotFlushed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standaloneSite(t, nil)
		made(t, s.cl, "t", partitions(1))
		sent(t, s.cl, "t", "a")
		f, flushes := s.follower(t.TempDir()), 0
		f.source = directorySource(preallocated{s.disks()[0], &flushes}, nil, time.Now)
		s.point(f)
		s.point(f)
		require.Equal(t, 1, flushes)
	})
}

// preallocated shows segments with zeros at their end, and counts their flushes.
type preallocated struct {
	vfs.FS
	flushes *int
}

func (d preallocated) Open(name string) (vfs.File, error) {
	if !strings.HasSuffix(name, backupfile.LogSuffix) {
		return d.FS.Open(name)
	}
	data, err := sealed.ReadFile(d.FS, name)
	disk := vfs.NewMem()
	if err := errors.Join(err, sealed.WriteFile(disk, "log", append(data, make([]byte, 4096)...))); err != nil {
		return nil, err
	}
	disk.OnSync(func(_, _ string) { *d.flushes++ })
	return disk.Open("log")
}

func TestFollowerStopsWhenAnotherHasBegunAChain(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := standaloneSite(t, nil), t.TempDir()
		first, second := s.follower(store), s.follower(store)
		s.point(first)
		second.o.NewChain = true
		s.point(second)
		sent(t, s.cl, "t", "no restore would find this in the first chain")
		require.ErrorIs(t, first.round(t.Context()), backupstore.ErrSecondWriter)
	})
}

func TestRepeatedRoundsAreAuditedOnce(t *testing.T) {
	soak.Exhaustive(t)
	testenv.Run(t, func(t *testing.T) {
		log, err := os.Create(filepath.Join(t.TempDir(), "log"))
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, log.Close()) })
		s := clusterSite(t, clustertest.Options{Log: log})
		f := s.follower(t.TempDir())
		for i, users := range []bool{false, true} {
			f.source = (&clusterSource{cl: s.cl, users: users, now: time.Now}).cut
			s.point(f)
			s.point(f)
			text, err := os.ReadFile(log.Name())
			require.NoError(t, err)
			require.Equal(t, i+1, strings.Count(string(text), "CLUSTER_BACKUP"))
		}
	})
}

func TestRestoreReportsACheckpointThatWasDamagedAtTheSource(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := standaloneSite(t, nil), t.TempDir()
		sent(t, s.cl, "t", "a")
		info, err := s.cl.DescribeTopic(t.Context(), "t")
		require.NoError(t, err)
		name := path.Join(catalog.Dir("t", info.ID), "0", checkpointfile.Name(1))
		require.NoError(t, sealed.WriteFile(s.disks()[0], name, []byte("damaged")))
		s.point(s.follower(store))
		require.Contains(t, strings.Join(must(t, "restore", store, t.TempDir()).Notes, "\n"), "skipping "+name)
	})
}

func TestFollowerGuardsItsStore(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := standaloneSite(t, nil), t.TempDir()
		f := s.follower(store)
		s.point(f)
		testenv.Sleep(time.Minute)
		s.point(f)
		metrics := httptest.NewRecorder()
		f.metrics.ServeHTTP(metrics, nil)
		require.Contains(t, metrics.Body.String(), fmt.Sprintf("\nmillrace_backup_newest_point_timestamp_seconds %d\n", time.Now().Unix()), "although it is idle")
		require.ErrorIs(t, standaloneSite(t, nil).follower(store).run(t.Context()), errOtherSource)

		sent(t, s.cl, "t", "a")
		s.point(s.follower(store))
		require.ErrorIs(t, f.run(t.Context()), backupstore.ErrSecondWriter)

		f = s.follower(store)
		s.point(f)
		require.NoError(t, os.RemoveAll(store))
		f.checked = f.checked.Add(-checkEvery)
		require.ErrorContains(t, f.round(t.Context()), "is missing; making a full copy")
		brokerAt(t, store, s.point(f), func(cl *client.Client) { require.Equal(t, []string{"a"}, values(t, cl, "t")) })
	})
}

func TestPointsContinueDuringAFullCopy(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := standaloneSite(t, nil), t.TempDir()
		made(t, s.cl, "t", partitions(1), protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10})
		for range 4 {
			sent(t, s.cl, "t", strings.Repeat("x", 40<<10))
		}
		f := s.follower(store)
		s.point(f)
		f.o.Rate, f.o.NewChain = 30<<10, true
		rounds := 0
		for ; f.current.Last().Chain == 1; rounds++ {
			sent(t, s.cl, "t", "more")
			brokerAt(t, store, s.point(f), func(cl *client.Client) { require.Len(t, values(t, cl, "t"), 5+rounds) })
		}
		require.Greater(t, rounds, 1)
	})
}

// After a recovery or a repair, a segment can have other frames at the same positions.
func TestSegmentWithAnotherHistoryIsCopiedAgain(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := standaloneSite(t, nil), t.TempDir()
		made(t, s.cl, "t", partitions(1))
		sent(t, s.cl, "t", "a")
		earlier, _, err := unpack(t, s.backUp(), false)
		require.NoError(t, err)
		sent(t, s.cl, "t", "b")
		f := s.follower(store)
		before := s.point(f)

		disk := vfs.Folder(earlier, "stage")
		cl := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }}).Client()
		sent(t, cl, "t", "c")
		sent(t, cl, "t", "d")
		f.source, f.origin = directorySource(disk, nil, time.Now), nodeID(disk)
		brokerAt(t, store, s.point(f), func(cl *client.Client) { require.Equal(t, []string{"a", "c", "d"}, values(t, cl, "t")) })
		brokerAt(t, store, before, func(cl *client.Client) { require.Equal(t, []string{"a", "b"}, values(t, cl, "t")) })
	})
}

func TestDamagedTopicIsLeftOutOfThePoint(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := standaloneSite(t, nil), t.TempDir()
		made(t, s.cl, "bad", partitions(1))
		sent(t, s.cl, "bad", "first")
		sent(t, s.cl, "bad", "second")
		sent(t, s.cl, "good", "a")
		info, err := s.cl.DescribeTopic(t.Context(), "bad")
		require.NoError(t, err)
		dir := path.Join(catalog.Dir("bad", info.ID), "0")
		m, err := backupfile.ReadManifest(s.disks()[0], dir)
		require.NoError(t, err)
		changed(t, s.disks()[0], path.Join(dir, m.End().Stem()+backupfile.LogSuffix), func(b []byte) { b[bytes.Index(b, []byte("first"))]++ })
		f, said := s.follower(store), new(strings.Builder)
		hear(f, io.Discard, said)
		f.report(f.round(t.Context()))
		require.Contains(t, said.String(), "the points lack bad: "+dir)
		require.Contains(t, run(t.Context(), nil, "restore", store, t.TempDir(), "--at", "1/1").stderr, "1/1 lacks bad")
		require.Equal(t, cli.ExitNotFound, run(t.Context(), nil, "restore", store, t.TempDir()).code)
		require.Equal(t, 1, must(t, "restore", store, t.TempDir(), "--allow-partial").Topics)
	})
}

func TestOtherTopicsAreFollowedWhileOneHasNoLeader(t *testing.T) {
	soak.Exhaustive(t)
	testenv.Run(t, func(t *testing.T) {
		s, store := clusterSite(t, clustertest.Options{}), t.TempDir()
		made(t, s.cl, "single", partitions(1), protocol.Setting{ID: protocol.SettingReplicas, Value: 1})
		made(t, s.cl, "triple", partitions(1))
		sent(t, s.cl, "single", strings.Repeat("x", 20<<10))
		f := s.follower(store)
		s.point(f)
		holder := s.cluster.Leader("single", 0)
		holder.Kill()
		sent(t, s.cl, "triple", "late")
		require.NotContains(t, f.round(t.Context()).Error(), "--topic")
		require.ErrorContains(t, f.round(t.Context()), "the points lack single")

		whole := must(t, "restore", store, t.TempDir())
		require.Equal(t, 2, whole.Topics)
		require.Contains(t, strings.Join(whole.Notes, "\n"), "lacks single")
		require.EqualValues(t, 1, must(t, "restore", store, t.TempDir(), "--topic", "triple").Partitions[0].Records)
		require.Equal(t, 1, must(t, "restore", store, t.TempDir(), "--allow-partial").Topics)

		holder.Start()
		s.cluster.Settle()
		brokerAt(t, store, s.point(f), func(cl *client.Client) { require.Len(t, values(t, cl, "single"), 1) })
		require.Less(t, f.metrics.bytes.Load(), int64(30<<10))
	})
}

func TestStoreOfVersion1IsRestored(t *testing.T) {
	store := t.TempDir()
	require.NoError(t, os.CopyFS(store, os.DirFS("testdata/store1")))
	records := func(flags ...string) int64 {
		return must(t, append([]string{"restore", store, t.TempDir(), "--allow-expiry"}, flags...)...).Partitions[0].Records
	}
	require.EqualValues(t, 2, records())
	require.Contains(t, run(t.Context(), nil, "backups", "ls", store).stdout, "1/2")

	objects, err := filepath.Glob(filepath.Join(store, "*", "*.data"))
	require.NoError(t, err)
	second := slices.IndexFunc(objects, func(name string) bool {
		data, err := os.ReadFile(name)
		return err == nil && bytes.Contains(data, []byte("second"))
	})
	require.NoError(t, os.Remove(objects[second]))
	for _, args := range [][]string{{"restore", store, t.TempDir()}, {"backups", "ls", store}, {"backups", "verify", store}} {
		got := run(t.Context(), nil, args...)
		require.Equal(t, cli.ExitDamage, got.code, got.stderr)
		require.Contains(t, got.stderr, filepath.Base(objects[second])+" is missing")
		require.Contains(t, got.stderr, "--at 1/1")
	}
	require.EqualValues(t, 1, records("--at", "1/1"))
}

func TestWrongUsesOfAStoreAreRefused(t *testing.T) {
	for line, say := range map[string]string{
		"backup DIR":                                   "either FILE or --follow",
		"backup DIR DIR --follow DIR":                  "either FILE or --follow",
		"backup DIR DIR --keep 1d":                     "--keep needs --follow",
		"backup DIR --follow DIR --topic t":            "cannot be combined",
		"backup DIR --follow DIR --every 0":            "at least 100ms",
		"backup DIR --follow DIR --verify-rate 0":      "must be above 0",
		"backup DIR --follow DIR":                      "not a data directory",
		"backup DIR --follow s3://b":                   "millrace-gateway",
		"backup DIR --follow gs://b":                   "is not a store",
		"backup DIR - --survivor":                      "does not belong to a member",
		"backups ls DIR":                               "no backup point",
		"restore testdata/format3.tar DIR --at -1m":    "need the store",
		"restore testdata/store1 DIR --at 2200-01-01":  "in the future",
		"restore testdata/store1 DIR --at 12/30/2026":  "neither a time nor a point",
		"restore testdata/store1 DIR --at 1999-01-01":  "no such point; its points range from 1/1 of ",
		"restore testdata/store1 DIR --at 1/99":        " to 1/2 of ",
		"restore testdata/store1 DIR --at=":            "the value is empty",
		"restore testdata/store1 DIR --at now":         "-10m (ago)",
		"restore testdata/store1/chain-00000001 DIR":   "holds the chain-* directories",
		"backup DIR --follow DIR/a/b":                  "inside the data directory",
		"restore testdata/store1 DIR --topic typo":     "no topic",
		"restore testdata/store1 DIR --set replicas=1": "only retention and ttl",
	} {
		got := run(t.Context(), nil, strings.Fields(strings.ReplaceAll(line, "DIR", t.TempDir()))...)
		require.NotEqual(t, cli.ExitOK, got.code, line)
		require.Contains(t, got.stderr, say, line)
	}
}

func TestWrongUsesOfABrokerAreExplained(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standaloneSite(t, nil)
		require.Contains(t, s.command(t.Context(), "topics", "restore", "t", "testdata/store1", "--at", "").stderr, "the value is empty")
		require.Contains(t, s.command(t.Context(), "cluster", "backup", "--follow", t.TempDir()).stderr, "millrace backup DATA_DIR")
	})
}

func TestStoreBesideTheDataIsNotInsideIt(t *testing.T) {
	dir := t.TempDir()
	require.False(t, isInside(dir+"-backup", dir))
	require.False(t, isInside("s3://bucket", "."))
}

func TestProgressOfARestoreEndsAtItsTotal(t *testing.T) {
	got := run(t.Context(), nil, "restore", "testdata/store1", t.TempDir(), "--progress", "json", "-q", "--allow-expiry")
	lines := slices.Collect(strings.Lines(got.stderr))
	var last struct{ Done, Total int64 }
	require.NoError(t, json.Unmarshal([]byte(lines[len(lines)-1]), &last))
	require.Equal(t, last.Total, last.Done)
}

func TestFollowerReportsASealedSegmentThatLacksItsLastFrame(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standaloneSite(t, nil)
		made(t, s.cl, "bad", partitions(1), protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10})
		for range 5 {
			sent(t, s.cl, "bad", strings.Repeat("x", 25<<10))
		}
		testenv.Sleep(time.Second)
		info, err := s.cl.DescribeTopic(t.Context(), "bad")
		require.NoError(t, err)
		disk, dir := s.disks()[0], path.Join(catalog.Dir("bad", info.ID), "0")
		m, err := backupfile.ReadManifest(disk, dir)
		require.NoError(t, err)
		file, err := disk.OpenWrite(path.Join(dir, m.Segments[0].Stem()+backupfile.LogSuffix))
		require.NoError(t, err)
		var first protocol.Header
		_, err = file.ReadAt(first[:], 0)
		require.NoError(t, err)
		require.NoError(t, file.Truncate(int64(first.FrameSize())))
		require.NoError(t, file.Close())

		f, said := s.follower(t.TempDir()), new(strings.Builder)
		hear(f, io.Discard, said)
		f.report(f.round(t.Context()))
		require.Regexp(t, "the points lack bad: .*the manifest says", said.String())
	})
}
