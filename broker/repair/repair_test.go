package repair

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/group/coordinator"
	states "github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/schemawire"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Guarantee: missing data is reported, and only a repair accepts its loss.
func TestRepairGivesUpExactlyWhatIsLost(t *testing.T) {
	stopped, killed := fixture(t)
	for _, c := range []struct {
		name     string
		damage   func(f files)
		from, to uint64 // lost
	}{
		{"first segment removed", func(f files) { delete(f, f.wal(0)) }, 0, 4},
		{"middle segment removed", func(f files) { delete(f, f.wal(1)) }, 4, 8},
		{"last segment removed", func(f files) { delete(f, f.wal(3)) }, 12, 14},
		{"all segments removed", func(f files) { f.remove("1/*.wal") }, 0, 14},
		{"last segment emptied", func(f files) { f[f.wal(3)] = nil }, 12, 14},
		{"last segment truncated", func(f files) { f[f.wal(3)] = f[f.wal(3)][:20000] }, 13, 14},
		{"sealed segment truncated", func(f files) { f[f.wal(1)] = f[f.wal(1)][:20000] }, 5, 8},
		{"byte flipped in a sealed segment", func(f files) { f.flip(f.wal(1), 20000) }, 5, 6},
		{"byte flipped in the last segment", func(f files) { f.flip(f.wal(3), 100) }, 12, 13},
		{"manifest damaged", func(f files) { f.flip(f.match("1/MANIFEST")[0], 60) }, 0, 0},
		{"both manifests removed", func(f files) { f.remove("1/MANIFEST*") }, 0, 0},
		{"both manifests and a middle segment removed", func(f files) { delete(f, f.wal(1)); f.remove("1/MANIFEST*") }, 4, 8},
		{"both manifests and the last segment removed", func(f files) { delete(f, f.wal(3)); f.remove("1/MANIFEST*") }, 12, 14},
		{"both manifests removed, first frame damaged", func(f files) { f.flip(f.wal(1), 100); f.remove("1/MANIFEST*") }, 4, 5},
		{"only indexes and checkpoints left", func(f files) { f.remove("1/MANIFEST*", "1/*.wal") }, 0, 14},
		{"partition directory emptied", func(f files) { f.remove("1/?*") }, 0, 14},
		{"partition directory removed", func(f files) { f.remove("1/*") }, 0, 14},
		{"checkpoint damaged", func(f files) {
			f[strings.TrimSuffix(f.match("1/")[0], "/")+"/00000000000000000003.state"] = []byte("x")
		}, 0, 0},
		{"TOPIC damaged", func(f files) { f.flip(f.match("TOPIC")[0], 60) }, 0, 0},
		{"both copies of TOPIC removed", func(f files) { f.remove("TOPIC*") }, 0, 0},
		{"both copies of NODE damaged", func(f files) { f["NODE"], f["NODE.prev"] = []byte("x"), []byte("y") }, 0, 0},
		{"EPOCHS and ACCESS damaged", func(f files) { f["EPOCHS"], f["ACCESS"] = []byte("x"), []byte("y") }, 0, 0},
		{"ROSTERS damaged", func(f files) { f["ROSTERS"] = []byte("x") }, 0, 0},
		{"second directory of the topic", func(f files) { f["topics/t.ffffffffffffffff/"] = nil }, 0, 0},
	} {
		for how, start := range map[string]files{"stopped": stopped, "killed": killed} {
			t.Run(c.name+", "+how, func(t *testing.T) {
				f := maps.Clone(start)
				c.damage(f)
				disk := f.disk(t)
				p := planOf(t, disk)
				require.NotEmpty(t, p.Findings)
				require.Equal(t, except(c.from, c.to), left(p.Findings), "%+v", p.Findings)
				require.True(t, maps.EqualFunc(f, snapshot(t, disk, "."), bytes.Equal), "planning changes nothing")
				require.NoError(t, p.Apply(context.Background()))

				after := slices.Collect(maps.Values(snapshot(t, disk, ".")))
				for name, content := range f {
					if strings.HasSuffix(name, walSuffix) || !bytes.Equal(content, start[name]) {
						require.True(t, slices.ContainsFunc(after, func(b []byte) bool { return bytes.Equal(b, content) }), "%s is not kept", name)
					}
				}
				checked, err := storage.Check(disk, strings.TrimSuffix(start.match("1/")[0], "/"), nil)
				require.NoError(t, err)
				require.Empty(t, checked.Damage)

				part, next := requireWorking(t, disk.CrashClean(), except(c.from, c.to))
				if c.to < messages {
					require.EqualValues(t, messages, next, "no offset is skipped where the end is known")
				}
				if next > 1<<30 && part.PartLog().Start() == 0 {
					return // a queue needs seconds for such a gap
				}
				spec := subscription
				worker, _, err := part.Consume(context.Background(), &spec, states.ConsumerOptions{Consumer: 1, Wake: func() {}})
				require.NoError(t, err)
				grants, _, err := worker.Lease(100, nil)
				require.NoError(t, err)
				var leased []uint64
				for _, g := range grants {
					for offset := g.Base; offset < g.End(); offset++ {
						leased = append(leased, offset)
					}
				}
				require.Equal(t, append(except(c.from, c.to), next), leased)
			})
		}
	}
}

func TestSoundDirectoryNeedsNoRepair(t *testing.T) {
	stopped, killed := fixture(t)
	torn := maps.Clone(killed)
	torn[torn.wal(3)] = append(slices.Clone(torn[torn.wal(3)]), "half a frame"...)
	for _, f := range []files{stopped, killed, torn} {
		requireWorking(t, f.disk(t), except(0, 0))
	}
}

func TestKnownEndIsKeptAndUnknownEndIsSkipped(t *testing.T) {
	stopped, killed := fixture(t)
	for want, f := range map[uint64]files{0: stopped, 1 << 20: killed} {
		delete(f, f.wal(3))
		found := planOf(t, f.disk(t)).Findings
		require.Len(t, found, 1)
		require.Equal(t, []uint64{12, messages, want}, []uint64{found[0].From, found[0].To, found[0].SkipTo})
	}
}

func TestRepairOfACompactedLogWithoutManifestLosesNothing(t *testing.T) {
	f, _ := fixture(t)
	f.flip(f.wal(1), 20000)
	disk := f.disk(t)
	require.NoError(t, planOf(t, disk).Apply(context.Background())) // leaves a segment in the form that compaction gives
	f = snapshot(t, disk, ".")
	f.remove("1/MANIFEST*")
	disk = f.disk(t)
	p := planOf(t, disk)
	require.Equal(t, except(0, 0), left(p.Findings))
	require.NoError(t, p.Apply(context.Background()))
	requireWorking(t, disk, except(5, 6))
}

func TestRepairOfAnArchive(t *testing.T) {
	f, _ := fixture(t, protocol.Setting{ID: protocol.SettingArchive, Value: 1}, protocol.Setting{ID: protocol.SettingRetentionBytes, Value: 100 << 10})
	disk := f.disk(t)
	b := openBroker(t, disk, now)
	b.Tend(context.Background())
	require.NoError(t, b.Close())
	f = snapshot(t, disk, ".")
	archived := f.match("1/archive/*.wal")
	require.Len(t, archived, 2)
	delete(f, archived[0])
	f.flip(archived[1], 100)
	disk = f.disk(t)
	p := planOf(t, disk)
	require.Equal(t, except(0, 5), left(p.Findings))
	require.NoError(t, p.Apply(context.Background()))
	requireWorking(t, disk, except(0, 5))
}

func TestLostSettingsNeverLetRetentionRemoveMessages(t *testing.T) {
	f, _ := fixture(t)
	f.remove("TOPIC*")
	disk := f.disk(t)
	require.NoError(t, planOf(t, disk).Apply(context.Background()))
	topic, err := openBroker(t, disk, now).Topic("t")
	require.NoError(t, err)
	require.Zero(t, topic.Settings().Retention)
}

func TestRepairWarnsThatASchemaMayBeLost(t *testing.T) {
	for _, versions := range [][]string{nil, {"true"}, {"true", "false"}} { // the previous copy has all but the last
		disk := vfs.NewMem()
		b := openBroker(t, disk, now)
		_, err := b.Create("t", nil)
		require.NoError(t, err)
		for _, document := range versions {
			_, err := b.PutSchema(t.Context(), "t", &schemawire.Put{Document: document})
			require.NoError(t, err)
		}
		require.NoError(t, b.Close())
		f := snapshot(t, disk, ".")
		f.flip(f.match("TOPIC")[0], 100)
		findings := planOf(t, f.disk(t)).Findings
		require.Len(t, findings, 1)
		require.Equal(t, versions != nil, strings.Contains(findings[0].Action, "millrace schema show t"), findings[0].Action)
	}
}

// The repair stops at each change to the disk in turn. Then the power may go, and a broker may start, before it runs again.
func TestInterruptedRepairIsFinishedByTheNext(t *testing.T) {
	_, f := fixture(t)
	f.flip(f.wal(0), 20000)
	f[f.wal(3)] = f[f.wal(3)][:20000]
	delete(f, f.wal(1))
	want := left([]Finding{{From: 1, To: 2}, {From: 4, To: 8}, {From: 13, To: 14}})
	rng := rand.New(rand.NewPCG(1, 2))
	for n := 1; ; n++ {
		disk := f.disk(t)
		err := planOf(t, vfs.Fault(disk, vfs.FailFrom(n, syscall.EIO, vfs.OpCreate, vfs.OpRename, vfs.OpSync, vfs.OpSyncDir))).Apply(context.Background())
		if err == nil {
			require.Greater(t, n, 20)
			return
		}
		if rng.IntN(2) == 0 {
			disk = disk.Crash(rng)
		}
		if rng.IntN(2) == 0 {
			require.NoError(t, openBroker(t, disk, now).Close())
		}
		require.NoError(t, planOf(t, disk).Apply(context.Background()), "step %d", n)
		p, _ := requireWorking(t, disk, want)
		require.Equal(t, want, read(t, p, false)[:len(want)])
	}
}

// Whatever happens to a partition's files, it works after a repair, and has every message that was not reported lost.
func TestRandomDamageIsRepaired(t *testing.T) {
	stopped, killed := fixture(t)
	for seed := range uint64(80) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 15))
			f := maps.Clone([]files{stopped, killed}[seed%2])
			for range 1 + rng.IntN(5) {
				names := slices.Concat(f.match("1/*.wal"), f.match("1/MANIFEST*"), f.match("1/*.state"))
				switch name := names[rng.IntN(len(names))]; {
				case len(f[name]) == 0 || rng.IntN(3) == 0:
					delete(f, name)
				case rng.IntN(2) == 0:
					f[name] = f[name][:rng.IntN(len(f[name]))*rng.IntN(2)]
				default:
					f.flip(name, rng.IntN(len(f[name])))
				}
			}
			disk := f.disk(t)
			p := planOf(t, disk)
			require.NoError(t, p.Apply(context.Background()))
			requireWorking(t, disk, left(p.Findings))
		})
	}
}

func TestDelayedMessageSurvivesARepair(t *testing.T) {
	_, f := fixture(t)
	delete(f, f.wal(3))
	disk := f.disk(t)
	require.NoError(t, planOf(t, disk).Apply(context.Background()))
	topic, err := openBroker(t, disk, now.Add(2*time.Hour)).Topic("t")
	require.NoError(t, err)
	p := topic.Partitions()[1]
	woken := make(chan struct{}, 1)
	for seen := p.PartLog().Visible(); seen.Offset <= 1<<20; seen = p.PartLog().Visible() {
		parked, err := p.AwaitVisible(&wait.Waiter{Wake: func() { woken <- struct{}{} }}, seen)
		require.NoError(t, err)
		if parked {
			<-woken
		}
	}
	require.Equal(t, append(except(12, 14), 1<<20), read(t, p, false))
}

func TestBrokerRefusesWhatNeedsARepairAndNamesIt(t *testing.T) {
	_, killed := fixture(t)
	for name, damage := range map[string]func(f files){
		"segment removed":                func(f files) { delete(f, f.wal(1)) },
		"last segment emptied":           func(f files) { f[f.wal(3)] = nil },
		"last segment zeroed":            func(f files) { f[f.wal(3)] = make([]byte, 1000) },
		"last segment truncated":         func(f files) { f[f.wal(3)] = f[f.wal(3)][:20000] },
		"only indexes left":              func(f files) { f.remove("1/MANIFEST*", "1/*.wal") },
		"manifests and last one removed": func(f files) { delete(f, f.wal(3)); delete(f, "ENDS"); f.remove("1/MANIFEST*") },
		"directory removed":              func(f files) { f.remove("1/*") },
		"TOPIC removed":                  func(f files) { f.remove("TOPIC*") },
		"a file in place of the topic": func(f files) {
			dir := strings.TrimSuffix(f.match("")[0], "/")
			f.remove("*", "*/*")
			f[dir] = nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := maps.Clone(killed)
			damage(f)
			disk := f.disk(t)
			for range 2 { // the first start leaves the evidence alone
				b := openBroker(t, disk, now)
				topic, err := b.Obtain("t")
				if err == nil {
					_, err = topic.Partitions()[1].Append([]storage.Entry{{Run: batch(t, protocol.Prelude{}, nil, "new")}}, true)
				}
				require.Error(t, err)
				require.Contains(t, code.Of(err).Hint, "millrace repair")
				require.NoError(t, b.Close())
			}
		})
	}
}

func TestGroupThatCouldOwnNoPartitionIsRefused(t *testing.T) {
	f, _ := fixture(t)
	join := func() error {
		groups := coordinator.New(openBroker(t, f.disk(t), now), nil)
		defer groups.Close()
		_, _, err := groups.Join("g", &protocol.GroupJoin{Member: 1, Topics: []string{"t"}}, coordinator.MemberOptions{Push: func(*protocol.GroupPush) {}, End: func(*protocol.Error) {}})
		return err
	}
	delete(f, f.wal(1))
	require.NoError(t, join(), "partition 0 is sound")
	delete(f, f.match("0/*.wal")[0])
	refusal := code.Of(join())
	require.Equal(t, protocol.ReadOnly, refusal.Code)
	require.Contains(t, refusal.Hint, "millrace repair")
}

func TestTrimPastMissingSegmentsMakesThePartitionWritable(t *testing.T) {
	stopped, killed := fixture(t)
	killed[killed.wal(3)] = append(slices.Clone(killed[killed.wal(3)]), "half a frame"...)
	for _, f := range []files{stopped, killed} {
		delete(f, f.wal(1))
		delete(f, f.wal(0))
		disk := f.disk(t)
		b := openBroker(t, disk, now)
		topic, err := b.Topic("t")
		require.NoError(t, err)
		p := topic.Partitions()[1]
		_, err = p.Retention().Trim(protocol.Position{Kind: protocol.PositionOffset, Value: 7}, binding.Unlimited, retention.Erase)
		require.ErrorIs(t, err, storage.ErrReadOnly, "a hole would stay")
		for _, look := range []bool{true, false} {
			require.ErrorIs(t, p.PartLog().Unwritable(), storage.ErrReadOnly)
			done, err := p.Retention().Trim(protocol.Position{Kind: protocol.PositionOffset, Value: 8}, binding.Unlimited, retention.ModeOf(look))
			require.NoError(t, err)
			require.EqualValues(t, 8, done.Start)
		}
		require.Empty(t, b.Health().Findings)
		spec := subscription
		worker, _, err := p.Consume(context.Background(), &spec, states.ConsumerOptions{Consumer: 1, Wake: func() {}})
		require.NoError(t, err)
		grants, _, err := worker.Lease(100, nil)
		require.NoError(t, err)
		require.EqualValues(t, 8, grants[0].Base)
		require.NoError(t, p.Groups().Commit(context.Background(), "g", 9))
		requireWorking(t, disk.CrashClean(), except(0, 8))
	}
}

func TestCommand(t *testing.T) {
	f, _ := fixture(t)
	delete(f, f.wal(1))
	dir := t.TempDir()
	for _, name := range slices.Sorted(maps.Keys(f)) {
		if strings.HasSuffix(name, "/") {
			require.NoError(t, os.Mkdir(filepath.Join(dir, name), 0o700))
		} else {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), f[name], 0o600))
		}
	}
	repair := func(want cli.ExitCode, stdin string, args ...string) string {
		t.Helper()
		var out strings.Builder
		w := cli.World{Stdin: strings.NewReader(stdin), Stdout: &out, Stderr: &out, Now: func() time.Time { return now }}
		require.Equal(t, want, cli.Run(context.Background(), []cli.Command{Command}, append([]string{"repair"}, args...), w), "%s", &out)
		return out.String()
	}
	repair(cli.ExitNotFound, "", filepath.Join(dir, "nothing"), "--yes")
	repair(cli.ExitNotFound, "", dir, "--topic", "other", "--yes")
	require.Contains(t, repair(cli.ExitRuntime, "no\n", dir), "topic t, partition 1: offsets 4 to 7 (4)")
	repair(cli.ExitRuntime, "", dir)

	var r report
	require.NoError(t, json.Unmarshal([]byte(repair(cli.ExitOK, "", dir, "--dry-run", "--yes", "-q", "-o", "json")), &r))
	one := 1
	require.Equal(t, report{Lost: 4, Findings: []Finding{{Path: f.match("1/")[0] + stem(4, 1) + walSuffix, Topic: "t", Partition: &one, Problem: "missing", From: 4, To: 8, Action: actionGap}}}, r)

	disk, err := vfs.OS(dir)
	require.NoError(t, err)
	b := openBroker(t, disk, now)
	require.NoError(t, os.Remove(filepath.Join(dir, "LOCK")))
	require.Contains(t, repair(cli.ExitRuntime, "", dir, "--yes"), "a broker is using it")
	require.NoError(t, b.Close())
	require.NoError(t, disk.Close())

	require.Contains(t, repair(cli.ExitOK, "yes\n", dir), "repaired 1 problem")
	require.Contains(t, repair(cli.ExitOK, "", dir), "nothing to repair")

	for _, moved := range []string{f.match("1/")[0], f.match("")[0]} { // a link is never replaced, even one that leads nowhere
		link := filepath.Join(dir, moved)
		require.NoError(t, os.Rename(link, filepath.Join(t.TempDir(), "moved")))
		require.NoError(t, os.Symlink("unmounted", link))
		require.Contains(t, repair(cli.ExitDamage, "", dir, "--yes"), "symbolic link")
	}
}

func TestRepairNamesTheStateThatIsLostBesideMessages(t *testing.T) {
	f, _ := fixture(t)
	f.remove("TOPIC*")
	delete(f, f.wal(0))
	text := printed(t, f.disk(t), "--dry-run")
	require.Contains(t, text, "2 partitions unless the directories of further ones are lost too")
	require.Contains(t, text, "their denies may no longer cover it")
	require.Contains(t, text, "Queues, delayed messages")
}
