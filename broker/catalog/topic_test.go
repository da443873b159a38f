package catalog

import (
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestSettingsThatClaimMorePartitionsThanThereAreRefused(t *testing.T) {
	for _, made := range []string{"-1", "5"} {
		_, err := decode([]byte(`{"name":"t","id":"00000000000000aa","made":` + made + `,"settings":{"partitions":4}}`))
		require.Error(t, err, made)
	}
}

func TestASettingThatThisVersionDoesNotKnowIsRefused(t *testing.T) {
	_, err := decode([]byte(`{"name":"t","id":"00000000000000aa","settings":{"partitions":4,"colour":1}}`))
	require.ErrorContains(t, err, "colour")
}

// saved makes a topic's directory.
func saved(t *testing.T, disk vfs.FS) (Topic, string) {
	t.Helper()
	s, err := SettingsOf(protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 4}}, nil)
	require.NoError(t, err)
	topic := Topic{Name: "a.b", ID: 0xaa, Made: 3, Settings: s}
	dir := Dir(topic.Name, topic.ID)
	require.NoError(t, disk.MkdirAll(Root))
	require.NoError(t, disk.SyncDir("."))
	require.NoError(t, topic.Make(disk, dir))
	return topic, dir
}

func TestATopicSurvivesAPowerCutAsItWasSaved(t *testing.T) {
	for seed := range uint64(20) {
		whole := vfs.NewMem()
		topic, dir := saved(t, whole)
		require.Equal(t, "topics/a.b.00000000000000aa", dir)
		survives(t, whole.Crash(rand.New(rand.NewPCG(seed, 1))), topic, dir)
	}
}

func survives(t *testing.T, disk *vfs.Mem, topic Topic, dir string) {
	t.Helper()
	list, err := disk.ReadDir(Root)
	require.NoError(t, err)
	require.Len(t, list, 1)
	require.False(t, Interrupted(list[0].Name))
	name, id, ok := Split(list[0].Name)
	require.True(t, ok)
	got, err := Read(disk, dir, name, id)
	require.NoError(t, err)
	require.Equal(t, topic, got)
	_, err = Read(disk, dir, name, id+1)
	require.ErrorContains(t, err, "the settings belong to topic a.b, id 00000000000000aa")
}

func TestABuriedTopicStaysBuried(t *testing.T) {
	disk := vfs.NewMem()
	_, dir := saved(t, disk)
	busy := vfs.Fault(disk, func(op vfs.Op) error {
		if op.Kind == vfs.OpRemoveAll {
			return fs.ErrPermission
		}
		return nil
	})
	gone, left, err := Bury(busy, dir)
	require.NoError(t, err)
	require.ErrorIs(t, left, fs.ErrPermission)
	disk = disk.CrashClean()
	list, err := disk.ReadDir(Root)
	require.NoError(t, err)
	require.Len(t, list, 1)
	require.Equal(t, gone, Root+"/"+list[0].Name)
	require.True(t, Interrupted(list[0].Name), "for the next start")
	_, left, err = Bury(disk, dir)
	require.NoError(t, errors.Join(left, err), "it was renamed already")
	list, err = disk.ReadDir(Root)
	require.NoError(t, err)
	require.Empty(t, list)
}

func TestASettingThatNoDurationHoldsIsTheLongest(t *testing.T) {
	require.Equal(t, time.Second, Millis(1000))
	require.Positive(t, Millis(1<<64-1))
}

func TestSchemaRaisesTheFormatOnlyWhileItExists(t *testing.T) {
	fixture, err := os.ReadFile("testdata/TOPIC.2")
	require.NoError(t, err)
	disk := vfs.NewMem()
	require.NoError(t, sealed.WriteFile(disk, File, fixture))
	body, _, err := sealed.Read(disk, File, Kind, NewestVersion)
	require.NoError(t, err)
	topic, err := decode(body)
	require.NoError(t, err)
	h, err := schemawire.Parse(topic.Schemas)
	require.NoError(t, err)
	require.Len(t, h, 2)
	require.True(t, h[0].Warn && h.Has(h[0].Document, false))
	require.Contains(t, h[0].Document, `"required":["id"]`)

	for _, want := range []error{sealed.ErrNewer, nil} {
		require.NoError(t, topic.Save(disk, "."))
		_, _, err = sealed.Read(disk, File, Kind, Version) // as version 0.2.0 does
		require.ErrorIs(t, err, want)
		topic.Schemas = ""
	}
}

// Release 0.4.0 ignores an unknown key, but refuses an unknown setting or format.
func TestRestoredTopicKeepsTheFirstFormat(t *testing.T) {
	topic, err := decode([]byte(`{"name":"t","id":"00000000000000aa","restored":{"at":5,"dying_ends":[0,7]},"settings":{"partitions":2}}`))
	require.NoError(t, err)
	disk := vfs.NewMem()
	require.NoError(t, topic.Save(disk, "."))
	body, _, err := sealed.Read(disk, File, Kind, Version)
	require.NoError(t, err)
	topic, err = decode(body)
	require.NoError(t, err)
	require.Equal(t, &Restore{At: 5, DyingEnds: []uint64{0, 7}}, topic.Restored)
}
