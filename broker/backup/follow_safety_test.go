package backup

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const day = 24 * time.Hour

// transcript collects what a follower prints.
type transcript struct {
	mu   sync.Mutex
	text strings.Builder
}

func listen(f *follower) *transcript {
	said := new(transcript)
	hear(f, said, said)
	return said
}

func (l *transcript) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *transcript) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// skewedFollower returns a follower whose machine's clock is wrong by *skew.
func (s *site) skewedFollower(store string, skew *time.Duration) *follower {
	f := s.follower(store)
	f.env.Now = func() time.Time { return time.Now().Add(*skew) }
	f.source = (&clusterSource{cl: s.cl, now: f.env.Now}).cut
	if s.cluster == nil {
		f.source = directorySource(s.disks()[0], nil, f.env.Now)
	}
	return f
}

func chainsIn(t *testing.T, store string) (names []string) {
	entries, err := os.ReadDir(store)
	require.NoError(t, err)
	for _, e := range entries {
		names = append(names, strings.TrimLeft(e.Name(), "chain-0"))
	}
	return names
}

func requireValues(t *testing.T, store, at string, want ...string) {
	t.Helper()
	brokerAt(t, store, at, func(cl *client.Client) { require.Equal(t, want, values(t, cl, "t")) })
}

func TestClockThatIsAheadDeletesNothing(t *testing.T) {
	onEachSite(t, func(s *site) {
		store, skew := s.TempDir(), time.Duration(0)
		for range 2 {
			f := s.follower(store)
			f.o.NewChain = true
			s.point(f)
		}
		skew = 8 * day
		f := s.skewedFollower(store, &skew)
		f.o.Keep = 7 * day
		said := listen(f)
		s.point(f)
		f.prune(s.Context())
		require.Contains(s, chainsIn(s.T, store), "1")
		require.Contains(s, said.String(), "clock")

		f.o.Keep = time.Second
		testenv.Sleep(2 * time.Second)
		s.point(f)
		f.prune(s.Context())
		require.Len(s, chainsIn(s.T, store), 1, "time that has really passed counts")
	})
}

func TestBackupGoesOnAfterTheClockIsSetBack(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store, skew := standaloneSite(t, nil), t.TempDir(), time.Duration(0)
		made(t, s.cl, "t", partitions(1))
		sent(t, s.cl, "t", "a")
		f := s.skewedFollower(store, &skew)
		said := listen(f)
		first := s.point(f)

		skew = -8 * day // the message is now in the future
		sent(t, s.cl, "t", "b")
		s.point(f)
		require.Contains(t, said.String(), "has gone back by 8d")
		require.Equal(t, f.env.Now().Unix(), f.metrics.verified.Load())
		requireValues(t, store, first, "a")

		f.o.FullEvery = time.Second
		testenv.Sleep(time.Second)
		s.point(f)
		require.Equal(t, 2, f.current.Last().Chain, "full copies are still made")
	})
}

func TestWrongClockOfTheRestoringMachineIsHandled(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store, skew := standaloneSite(t, nil), t.TempDir(), day
		sent(t, s.cl, "t", "a")
		f := s.skewedFollower(store, &skew)
		s.point(f)
		must(t, "restore", store, t.TempDir(), "--at", f.env.Now().Format(time.RFC3339Nano))
		require.Contains(t, run(t.Context(), nil, "backups", "verify", store, "--max-age", "5m").stderr, "its age is unknown")
	})
}

func copyTree(t *testing.T, from, to vfs.FS, dir string) {
	entries, err := from.ReadDir(dir)
	require.NoError(t, errors.Join(err, to.MkdirAll(dir)))
	for _, e := range entries {
		name := path.Join(dir, e.Name)
		if e.Dir {
			copyTree(t, from, to, name)
			continue
		}
		data, err := sealed.ReadFile(from, name)
		require.NoError(t, errors.Join(err, sealed.WriteFile(to, name, data)))
	}
}

// clone starts a broker on a copy of the site's disk.
func (s *site) clone() *site {
	testenv.Sleep(time.Second) // until the broker is idle
	disk := vfs.NewMem()
	copyTree(s.T, s.disks()[0], disk, ".")
	b := testenv.Start(s.T, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }})
	return &site{T: s.T, cl: b.Client(), disks: func() []vfs.FS { return []vfs.FS{disk} }}
}

func (s *site) namedFollower(store, name string) *follower {
	f := s.follower(store)
	f.writer = name
	return f
}

func TestCloneIsRefusedWhileTheOriginalIsBackedUp(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := standaloneSite(t, nil), t.TempDir()
		made(t, s.cl, "t", partitions(1))
		sent(t, s.cl, "t", "a")
		original := s.namedFollower(store, "production")
		s.point(original)
		staging := s.clone()
		sent(t, staging.cl, "t", "staging") // so far, it continues the stored history

		ended := make(chan error)
		go func() { ended <- staging.namedFollower(store, "staging").run(t.Context()) }()
		testenv.Sleep(61 * time.Second)
		s.point(original) // idle
		err := <-ended
		require.ErrorIs(t, err, backupstore.ErrSecondWriter)
		require.ErrorContains(t, err, "it backs up production")

		sent(t, s.cl, "t", "b")
		s.point(s.namedFollower(store, "production")) // a restart does not wait
		requireValues(t, store, "", "a", "b")

		moved := s.namedFollower(store, "another machine")
		require.ErrorIs(t, moved.round(t.Context()), errWaiting)
		testenv.Sleep(92 * time.Second)
		s.point(moved)
		require.Equal(t, 1, moved.current.Last().Chain)
	})
}

func TestChangedHistoryBeginsAChainAndKeepsTheOldOne(t *testing.T) {
	large := strings.Repeat("x", 40<<10)
	for name, c := range map[string]struct{ original, clone []string }{
		"other frames":         {[]string{"b"}, []string{"c", "d"}},
		"fewer frames":         {[]string{"b"}, nil},
		"fewer segments":       {[]string{large, large, large}, nil},
		"other later segments": {[]string{"b", "c", "d"}, []string{large, large, large}},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				s, store := standaloneSite(t, nil), t.TempDir()
				made(t, s.cl, "t", partitions(1), protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10})
				sent(t, s.cl, "t", "a")
				older := s.clone()
				for to, messages := range map[*site][]string{s: c.original, older: c.clone} {
					for _, m := range messages {
						sent(t, to.cl, "t", m)
					}
				}
				before := s.point(s.follower(store))

				f := older.follower(store)
				said := listen(f)
				f.o.Keep, f.o.NewChain = time.Nanosecond, true
				s.point(f)
				require.Contains(t, said.String(), "keeping chain 1")
				s.point(f)
				f.prune(t.Context())
				require.Equal(t, []string{"1", "3"}, chainsIn(t, store))
				require.EqualValues(t, 1, f.metrics.kept.Load())
				require.EqualValues(t, 1+len(c.original), must(t, "restore", store, t.TempDir(), "--at", before).Partitions[0].Records)
				newest := must(t, "restore", store, t.TempDir())
				require.EqualValues(t, 1+len(c.clone), newest.Partitions[0].Records)
				require.Contains(t, strings.Join(newest.Notes, "\n"), "history changed after chain 1")
			})
		})
	}
}

// damageSegment changes the first occurrence of a text in the first segment of t/0.
func (s *site) damageSegment(disk vfs.FS, text string) {
	info, err := s.cl.DescribeTopic(s.Context(), "t")
	require.NoError(s, err)
	dir := path.Join(catalog.Dir("t", info.ID), "0")
	m, err := backupfile.ReadManifest(disk, dir)
	require.NoError(s, err)
	changed(s.T, disk, path.Join(dir, m.Segments[0].Stem()+backupfile.LogSuffix), func(b []byte) { b[bytes.Index(b, []byte(text))]++ })
}

func TestDamageOfTheSourceIsNoOtherHistory(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := standaloneSite(t, nil), t.TempDir()
		made(t, s.cl, "t", partitions(1))
		sent(t, s.cl, "t", "stored")
		f := s.follower(store)
		s.point(f)
		sent(t, s.cl, "t", "later")
		s.damageSegment(s.disks()[0], "stored")
		require.ErrorIs(t, f.round(t.Context()), errPartial)
		require.Equal(t, []string{"1"}, chainsIn(t, store))
	})
}

func TestDamagedLeaderIsRebuiltAndTheBackupGoesOn(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := clusterSite(t, clustertest.Options{}), t.TempDir()
		made(t, s.cl, "t", partitions(1), protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10})
		for range 3 {
			sent(t, s.cl, "t", strings.Repeat("old", 15<<10))
		}
		s.cluster.Settle()
		damageLeader := func() { s.damageSegment(s.cluster.Leader("t", 0).Disk, "oldold") }

		m, err := cutCluster(t.Context(), raw.Of(s.cl), adminwire.BackupRequest{}, time.Now)
		require.NoError(t, err)
		p := m.sorted()[0].parts[0]
		require.NotErrorIs(t, m.reportDamage(t.Context(), &Damage{File: path.Join(p.dir, p.logs[0].name)}), errRebuilding, "the node checks for itself")
		require.NoError(t, m.close())

		damageLeader()
		f := s.follower(store)
		require.ErrorIs(t, f.round(t.Context()), errRebuilding)
		s.cluster.Await("a complete point", func() bool { return f.round(t.Context()) == nil })
		require.EqualValues(t, 3, must(t, "restore", store, t.TempDir()).Partitions[0].Records)

		testenv.Sleep(30 * time.Second)
		s.cluster.Settle()
		damageLeader()
		got := s.command(t.Context(), "cluster", "backup", filepath.Join(t.TempDir(), "all.tar"))
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Contains(t, got.stderr, "starting again")
	})
}

func TestPassingReadErrorOfANodeIsNoDamage(t *testing.T) {
	for _, suffix := range []string{".state", backupfile.LogSuffix} {
		t.Run(suffix, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				var failing atomic.Bool
				fault := func(_ *clustertest.Node, op vfs.Op) error {
					if failing.Load() && op.Kind == vfs.OpRead && strings.HasPrefix(op.Name, "topics/") && strings.HasSuffix(op.Name, suffix) {
						return syscall.EIO
					}
					return nil
				}
				s, store := clusterSite(t, clustertest.Options{Fault: fault}), t.TempDir()
				made(t, s.cl, "t", partitions(1), protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10})
				for range 3 {
					sent(t, s.cl, "t", strings.Repeat("old", 15<<10))
				}
				// A group's offset needs a checkpoint before the log can be trimmed.
				require.NoError(t, s.cl.CommitGroup(t.Context(), "g", "t", map[uint32]uint64{0: 3}))
				_, err := s.cl.TrimTopic(t.Context(), "t", 0, protocol.End, false)
				require.NoError(t, err)
				sent(t, s.cl, "t", "new")
				testenv.Sleep(3 * time.Second)

				failing.Store(true)
				got := s.command(t.Context(), "cluster", "backup", filepath.Join(t.TempDir(), "all.tar"))
				require.Equal(t, cli.ExitRuntime, got.code, got.stderr)
				f := s.follower(store)
				err = f.round(t.Context())
				require.ErrorIs(t, err, protocol.StorageFailed)
				require.False(t, f.misconfigured(err), "a backup that starts now keeps trying")

				failing.Store(false)
				s.point(f)
				require.EqualValues(t, 1, must(t, "restore", store, t.TempDir()).Partitions[0].Records)
			})
		})
	}
}

func TestSegmentThatStaysUnreadableIsMissingFromPoints(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var failing atomic.Bool
		fault := func(_ *clustertest.Node, op vfs.Op) error {
			if failing.Load() && op.Kind == vfs.OpRead && strings.HasPrefix(op.Name, "topics/bad.") && strings.HasSuffix(op.Name, backupfile.LogSuffix) {
				return syscall.EIO
			}
			return nil
		}
		s := clusterSite(t, clustertest.Options{Fault: fault})
		for _, topic := range []string{"bad", "good"} {
			made(t, s.cl, topic, partitions(1), protocol.Setting{ID: protocol.SettingReplicas, Value: 1})
			sent(t, s.cl, topic, "a")
		}
		f := s.follower(t.TempDir())
		s.point(f)
		sent(t, s.cl, "bad", "b")

		failing.Store(true)
		require.ErrorIs(t, f.round(t.Context()), protocol.StorageFailed)
		err := s.follower(t.TempDir()).round(t.Context())
		require.ErrorIs(t, err, errPartial, "a new chain has no history to check, and takes the other topics at once")
		require.ErrorIs(t, err, protocol.StorageFailed)

		testenv.Sleep(time.Minute)
		err = f.round(t.Context())
		require.ErrorIs(t, err, errPartial)
		require.ErrorIs(t, err, protocol.Corrupt)
	})
}

// unreliable is a store that calls hooks before it writes and deletes.
type unreliable struct {
	backupstore.Store
	writing    func(name string, data []byte) []byte
	deleting   error
	losesReply string // of the write of this object
}

func (s *unreliable) Create(ctx context.Context, name string, data []byte) error {
	if s.writing != nil {
		data = s.writing(name, data)
	}
	err := s.Store.Create(ctx, name, data)
	if err == nil && name == s.losesReply {
		return io.ErrClosedPipe
	}
	return err
}

func (s *unreliable) Delete(ctx context.Context, name string) error {
	if s.deleting != nil {
		return s.deleting
	}
	return s.Store.Delete(ctx, name)
}

// troubledBackup is a follower with one point, whose store can fail.
type troubledBackup struct {
	*site
	f     *follower
	dir   string
	store *unreliable
}

func withTroubledBackup(t *testing.T, test func(*troubledBackup)) {
	testenv.Run(t, func(t *testing.T) {
		b := &troubledBackup{site: standaloneSite(t, nil), dir: t.TempDir()}
		b.f = b.follower(b.dir)
		b.store = &unreliable{Store: b.f.store}
		b.f.store = b.store
		made(t, b.cl, "t", partitions(1))
		sent(t, b.cl, "t", "first")
		b.point(b.f)
		require.Equal(t, time.Now().Unix(), b.f.metrics.verified.Load())
		test(b)
	})
}

func (b *troubledBackup) requireNewChain(why string) {
	b.Helper()
	require.ErrorContains(b, b.f.round(b.Context()), why+"; making a full copy")
	require.Zero(b, b.f.metrics.verified.Load())
	require.NotZero(b, b.f.metrics.damaged.Load())
}

func TestPointIsVerifiedOnlyIfItReadsBack(t *testing.T) {
	withTroubledBackup(t, func(b *troubledBackup) {
		b.store.writing = func(_ string, data []byte) []byte { return bytes.ReplaceAll(data, []byte("second"), []byte("SECOND")) }
		sent(b.T, b.cl, "t", "second")
		for range 3 {
			b.requireNewChain("has the wrong checksum")
		}
		require.Equal(b, 4*b.f.o.Every, b.f.interval(), "full copies must not fill the store")

		b.store.writing = func(_ string, data []byte) []byte { return bytes.ToUpper(data) }
		require.ErrorIs(b, b.f.round(b.Context()), backupstore.ErrUnreadable)

		b.store.writing = nil
		requireValues(b.T, b.dir, b.point(b.f), "first", "second")
		require.Equal(b, time.Now().Unix(), b.f.metrics.fullCopy.Load())
		require.Equal(b, b.f.o.Every, b.f.interval())
	})
}

func TestVanishedStoreIsNoticedInTheNextRound(t *testing.T) {
	withTroubledBackup(t, func(b *troubledBackup) {
		require.NoError(b, os.RemoveAll(b.dir))
		b.requireNewChain("is missing")
		requireValues(b.T, b.dir, b.point(b.f), "first")
	})
}

func TestLaterDamageInTheStoreIsFoundAtTheGivenRate(t *testing.T) {
	withTroubledBackup(t, func(b *troubledBackup) {
		for _, m := range []string{"second", "third"} {
			sent(b.T, b.cl, "t", m)
			b.point(b.f)
		}
		objects, err := filepath.Glob(filepath.Join(b.dir, "*", "*.data"))
		require.NoError(b, err)
		for _, name := range objects {
			data, err := os.ReadFile(name)
			require.NoError(b, err)
			require.NoError(b, os.WriteFile(name, bytes.ReplaceAll(data, []byte("third"), []byte("THIRD")), 0o600))
		}
		b.f.o.VerifyEvery, b.f.o.VerifyRate = time.Hour, 128<<10 // one small point in a second
		for range 2 {
			b.point(b.f)
			testenv.Sleep(time.Second)
		}
		b.requireNewChain("has the wrong checksum")

		restarted := b.follower(b.dir)
		requireValues(b.T, b.dir, b.point(restarted), "first", "second", "third")
	})
}

func TestBackupThatFallsBehindSaysSo(t *testing.T) {
	withTroubledBackup(t, func(b *troubledBackup) {
		said := listen(b.f)
		b.store.writing = func(_ string, data []byte) []byte {
			time.Sleep(2 * time.Second)
			return data
		}
		for range 2 {
			sent(b.T, b.cl, "t", "more")
			b.point(b.f)
		}
		require.Equal(b, 1, strings.Count(said.String(), "falling behind"))
		require.EqualValues(b, 1, b.f.metrics.behind.Load())
		b.store.writing = nil
		b.point(b.f)
		require.Contains(b, said.String(), "caught up")
		require.Zero(b, b.f.metrics.behind.Load())
	})
}

func TestNoPointFollowsInAChainThatMayHaveBeenReplaced(t *testing.T) {
	withTroubledBackup(t, func(b *troubledBackup) {
		b.f.o.NewChain, b.store.losesReply = true, "chain-00000002/000000001.record"
		require.ErrorIs(b, b.f.round(b.Context()), io.ErrClosedPipe)
		sent(b.T, b.cl, "t", "second")
		requireValues(b.T, b.dir, b.point(b.f), "first", "second")
		require.NoFileExists(b, filepath.Join(b.dir, "chain-00000001/000000002.record"))
	})
}

func TestFailedPruningHasAMetric(t *testing.T) {
	withTroubledBackup(t, func(b *troubledBackup) {
		b.f.o.Keep, b.f.o.NewChain = time.Nanosecond, true
		b.point(b.f)
		b.point(b.f)
		b.store.deleting = fs.ErrPermission
		b.f.prune(b.Context())
		require.EqualValues(b, 1, b.f.metrics.pruneFailing.Load())
		b.store.deleting = nil
		b.f.prune(b.Context())
		require.Zero(b, b.f.metrics.pruneFailing.Load())
	})
}

func TestDeletedTopicIsFoundInAnEarlierChain(t *testing.T) {
	withTroubledBackup(t, func(b *troubledBackup) {
		made(b.T, b.cl, "other", partitions(1))
		sent(b.T, b.cl, "t", "second")
		b.point(b.f)
		require.NoError(b, b.cl.ForceDeleteTopic(b.Context(), "t"))
		b.f.o.NewChain = true
		b.point(b.f)

		listed := run(b.Context(), nil, "backups", "ls", b.dir, "--topic", "other", "-o", "json").stdout
		require.Regexp(b, `^\{"point":"1/2".*"topics":\["other","t"\]\}\n\{"point":"1/3".*"topics":\["other"\]\}\n`, listed)
		require.Contains(b, b.command(b.Context(), "topics", "restore", "t", b.dir, "--at", "1/3").stderr, "1/3 has no topic t")
		got := b.command(b.Context(), "topics", "restore", "t", b.dir)
		require.Equal(b, cli.ExitOK, got.code, got.stderr)
		require.Regexp(b, "the later point 2/1 of .* has no topic t", got.stdout)
		require.Equal(b, []string{"first", "second"}, values(b.T, b.cl, "t"))
	})
}

func TestFollowerWaitsForTheHoldsOfKilledBackups(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{})
		var err error
		for err == nil {
			err = raw.Of(s.cl).Ask(t.Context(), protocol.OpClusterBackup, "", &adminwire.BackupRequest{},
				&adminwire.Backup{})
		}
		f := s.follower(t.TempDir())
		err = f.round(t.Context())
		require.ErrorIs(t, err, protocol.Quota)
		require.False(t, f.misconfigured(err))
		require.False(t, f.misconfigured(&protocol.Error{Code: protocol.UnknownOutcome}))
		require.True(t, f.misconfigured(errors.New("wrong password")))
	})
}

func TestReferenceListsExactlyTheMetrics(t *testing.T) {
	page, err := os.ReadFile("../../docs/operations/backup.md")
	require.NoError(t, err)
	reply := httptest.NewRecorder()
	new(followMetrics).ServeHTTP(reply, nil)
	names := func(text string) []string {
		return slices.Compact(slices.Sorted(slices.Values(regexp.MustCompile(`millrace_backup_\w+`).FindAllString(text, -1))))
	}
	require.Equal(t, names(reply.Body.String()), names(string(page)))
}

func TestFullCopyIsMadeAfterAnOlderReleaseBeganAChainInTheFuture(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := standaloneSite(t, nil), t.TempDir()
		sent(t, s.cl, "t", "a")
		m, err := s.follower(store).source(t.Context(), nil)
		require.NoError(t, err)
		require.NoError(t, m.close())
		old := backupstore.NewWriter(backupstore.Directory(store), 1) // like release 0.5.0, it has no stamp
		for _, skew := range []time.Duration{365 * day, 0} {
			old.Head = m.head
			old.Head.Cut = m.head.Cut.Add(skew)
			require.NoError(t, old.Commit(t.Context(), nil, backupstore.ID{}))
		}
		f := s.follower(store)
		s.point(f)
		require.Equal(t, 2, f.current.Last().Chain)
	})
}

func TestKeepingEverythingReadsNoOldChain(t *testing.T) {
	withTroubledBackup(t, func(b *troubledBackup) {
		require.NoError(b, b.f.current.Keep(b.Context()))
		for range 2 {
			b.f.o.NewChain = true
			b.point(b.f)
		}
		store := &watchedStore{Store: b.f.store}
		b.f.store = store
		b.f.prune(b.Context())
		require.EqualValues(b, 1, store.requests.Load(), "one listing")
		require.EqualValues(b, 1, b.f.metrics.kept.Load())
	})
}

func TestMovedBackupWaitsNoLongerThanItSays(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := standaloneSite(t, nil), t.TempDir()
		sent(t, s.cl, "t", "a")
		original, moved := s.namedFollower(store, "first boot"), s.namedFollower(store, "second boot")
		original.o.Every, moved.o.Every = time.Minute, time.Hour
		s.point(original)
		ctx, stop := context.WithTimeout(t.Context(), 3*time.Minute+time.Second)
		defer stop()
		require.NoError(t, moved.run(ctx))
		require.NotZero(t, moved.metrics.verified.Load())
	})
}

func TestMovedBackupOutlastsAFailedReadOfItsSource(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, store := standaloneSite(t, nil), t.TempDir()
		made(t, s.cl, "t", partitions(1))
		sent(t, s.cl, "t", "a")
		s.point(s.namedFollower(store, "first boot"))
		moved := s.namedFollower(store, "second boot")
		cut := moved.source
		moved.source = func(ctx context.Context, resume resumeFunc) (*snapshot, error) {
			m, err := cut(ctx, resume)
			require.NoError(t, err)
			log := &m.sorted()[0].parts[0].logs[0]
			log.file = storedFile{log.file, 1 << 20, func([]byte, int64) (int, error) { return 0, io.ErrClosedPipe }}
			return m, nil
		}
		err := moved.round(t.Context())
		require.ErrorIs(t, err, io.ErrClosedPipe)
		require.False(t, moved.misconfigured(err))
	})
}
