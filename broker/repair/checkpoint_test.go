package repair

import (
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// nonsense is the body of a checkpoint whose parts do not match its size.
var nonsense = []byte{checkpoint.VersionDated, 0xFF}

// checkpointed is the directory of a stopped broker with a topic t. Its partition has two checkpoints, the group "early"
// committed before both, and the group "late" between them.
type checkpointed struct {
	t        *testing.T
	root     string
	disk     vfs.FS
	dir      string // of the partition
	existing []uint64
}

func newCheckpointed(t *testing.T, trimmed bool) *checkpointed {
	c := &checkpointed{t: t, root: t.TempDir()}
	disk, err := vfs.OS(c.root)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, disk.Close()) })
	for _, group := range []string{"early", "late"} {
		b := openBroker(t, disk, now)
		topic, err := b.Obtain("t")
		require.NoError(t, err)
		p := topic.Partitions()[0]
		_, err = p.Append([]storage.Entry{{Run: batch(t, protocol.Prelude{}, nil, group)}}, true)
		require.NoError(t, errors.Join(err, p.Groups().Commit(t.Context(), group, 0)))
		if trimmed && group == "early" {
			_, err = p.Retention().Trim(protocol.End, binding.Unlimited, retention.Erase)
			require.NoError(t, err)
		}
		require.NoError(t, b.Close())
	}
	topics, err := disk.ReadDir("topics")
	require.NoError(t, err)
	c.disk, c.dir = disk, path.Join("topics", topics[0].Name, "0")
	c.existing, err = checkpointfile.List(vfs.Folder(disk, c.dir))
	require.NoError(t, err)
	require.Len(t, c.existing, 2)
	return c
}

// replace gives the newest n checkpoints another body, with a valid checksum.
func (c *checkpointed) replace(n int, body []byte) {
	for _, index := range c.existing[:n] {
		require.NoError(c.t, (&checkpointfile.File{Rest: body}).Write(vfs.Folder(c.disk, c.dir), c.dir, checkpointfile.Name(index)))
		require.NoError(c.t, os.Remove(filepath.Join(c.root, c.dir, checkpointfile.Name(index)+prevSuffix)))
	}
}

func (c *checkpointed) verify() Report {
	report, err := Verify(c.t.Context(), c.root, Watcher{Notice: c.t.Logf, Progress: func(int64) func(int64) { return func(int64) {} }})
	require.NoError(c.t, err)
	return report
}

func (c *checkpointed) repair(want cli.ExitCode) string {
	var out strings.Builder
	w := cli.World{Stdin: strings.NewReader(""), Stdout: &out, Stderr: &out, Now: func() time.Time { return now }}
	require.Equal(c.t, want, cli.Run(c.t.Context(), []cli.Command{Command}, []string{"repair", c.root, "--yes"}, w), "%s", &out)
	return out.String()
}

// start runs a broker, and returns its health findings, or else the groups that have committed.
func (c *checkpointed) start() string {
	b := openBroker(c.t, c.disk, now)
	defer func() { require.NoError(c.t, b.Close()) }()
	if findings := b.Health().Findings; len(findings) > 0 {
		return fmt.Sprint(findings)
	}
	topic, err := b.Topic("t")
	require.NoError(c.t, err)
	var groups []string
	for _, group := range []string{"early", "late"} {
		if _, ok := topic.Partitions()[0].Groups().Committed(group); ok {
			groups = append(groups, group)
		}
	}
	return strings.Join(groups, " ")
}

func TestUnrestorableCheckpointFallsBackWithoutLoss(t *testing.T) {
	for name, tc := range map[string]struct {
		trimmed bool
		bad     int
	}{"to the older one": {true, 1}, "to the log": {false, 2}} {
		t.Run(name, func(t *testing.T) {
			c := newCheckpointed(t, tc.trimmed)
			c.replace(tc.bad, nonsense)
			report := c.verify()
			require.True(t, report.OK)
			require.Contains(t, fmt.Sprint(report.Notes), "a checkpoint cannot be restored")
			require.Equal(t, "early late", c.start())
			kept, err := checkpointfile.List(vfs.Folder(c.disk, c.dir+"/quarantine"))
			require.NoError(t, err)
			require.Equal(t, c.existing[:tc.bad], kept)
			require.Contains(t, c.repair(cli.ExitOK), "nothing to repair")
		})
	}
}

func TestCheckpointThatTheLogCannotReplaceNeedsARepair(t *testing.T) {
	c := newCheckpointed(t, true)
	c.replace(2, nonsense)
	for range 2 {
		require.False(t, c.verify().OK)
		require.Regexp(t, "the log cannot replace it.*run millrace repair", c.start())
	}
	out := c.repair(cli.ExitOK)
	require.Contains(t, out, "topic t, partition 0: the group offsets")
	require.Contains(t, out, "lost: part of the state of 1 partition")
	require.True(t, c.verify().OK)
	require.Equal(t, "late", c.start())
}

func TestRepairOfAMemberRemovesOnlyUnrestorableCheckpoints(t *testing.T) {
	c := newCheckpointed(t, true)
	require.NoError(t, nodefile.Enroll(c.disk, nodefile.Node{ID: 1, Cluster: 2}))
	require.NoError(t, c.disk.Remove(c.dir+"/MANIFEST"))
	require.Contains(t, c.repair(cli.ExitRuntime), "member of a cluster")
	c.replace(2, nonsense)
	require.Contains(t, c.repair(cli.ExitOK), "if another replica is undamaged, start this node instead")
	left, err := checkpointfile.List(vfs.Folder(c.disk, c.dir))
	require.NoError(t, err)
	require.Empty(t, left)
	require.NoFileExists(t, filepath.Join(c.root, c.dir, "MANIFEST"))
}

func TestCheckpointOfANewerVersionIsLeftAlone(t *testing.T) {
	c := newCheckpointed(t, false)
	c.replace(1, []byte{checkpoint.VersionNewest + 1})
	require.Contains(t, c.start(), "run the version that wrote the data")
	require.Contains(t, c.repair(cli.ExitDamage), "run the version that wrote the data")
	require.FileExists(t, filepath.Join(c.root, c.dir, checkpointfile.Name(c.existing[0])))
}

func TestHealthNamesRemediesOtherThanRepair(t *testing.T) {
	for _, file := range []string{"/TOPIC", "/0/MANIFEST"} {
		c := newCheckpointed(t, false)
		sound := c.disk
		c.disk = vfs.Fault(sound, func(op vfs.Op) error {
			if strings.HasSuffix(op.Name, file) {
				return syscall.EACCES
			}
			return nil
		})
		require.Regexp(t, "permission denied; correct that error .* then restart the broker", c.start())
		c.disk = sound
		require.Equal(t, "early late", c.start())
	}

	c := newCheckpointed(t, false)
	store, err := storage.OpenStore(c.disk, storage.StoreOptions{Now: now.UnixNano})
	require.NoError(t, err)
	log, _, err := store.OpenLog(c.dir, storage.LogOptions{})
	require.NoError(t, err)
	_, err = log.AppendMixed([]storage.Entry{{Run: protocol.Run{Bytes: protocol.AppendControl(nil, protocol.ControlOwner, nil, []byte{1}), Frames: 1}}}, true)
	require.NoError(t, errors.Join(err, log.Close(), store.Close()))
	require.Regexp(t, "cannot apply the record at index .*delete the topic", c.start())
	b, err := broker.Open(broker.Options{FS: c.disk, Now: now.UnixNano})
	require.NoError(t, err)
	require.NoError(t, b.Delete("t"))
	require.Empty(t, b.Health().Findings)
	require.NoError(t, b.Close())
}
