package broker

import (
	"path"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// owned makes member 9 the owner of a partition under an epoch, durably.
func owned(t *testing.T, p *Partition, group string, epoch uint32) {
	t.Helper()
	index, _, err := p.Groups().Reposition(&protocol.OwnerRecord{Group: group, Member: 9, Epoch: epoch}, nil)
	require.NoError(t, err)
	require.NoError(t, p.PartLog().WaitDurable(t.Context(), index))
}

// spoil makes a partition one that cannot be opened.
func spoil(t *testing.T, disk vfs.FS, dir string) {
	t.Helper()
	for _, name := range []string{"MANIFEST", "MANIFEST.prev"} {
		require.NoError(t, disk.RemoveAll(path.Join(dir, name)))
		require.NoError(t, disk.MkdirAll(path.Join(dir, name)))
	}
}

// A member that held a partition of a topic that was deleted holds nothing of the topic that has its name now: no epoch is
// given twice, also when the broker was restarted, or lost power, in between.
func TestOwnerEpochsOfATopicMadeAgainBeginBehindThoseOfTheFormer(t *testing.T) {
	for name, again := range map[string]func(*testing.T, *vfs.Mem, *Broker) (*vfs.Mem, *Broker){
		"the same broker": func(_ *testing.T, disk *vfs.Mem, b *Broker) (*vfs.Mem, *Broker) { return disk, b },
		"a restart": func(t *testing.T, disk *vfs.Mem, b *Broker) (*vfs.Mem, *Broker) {
			require.NoError(t, b.Close())
			return disk, open(t, options(disk))
		},
		"a power cut": func(t *testing.T, disk *vfs.Mem, _ *Broker) (*vfs.Mem, *Broker) {
			disk = disk.CrashClean()
			return disk, open(t, options(disk))
		},
	} {
		t.Run(name, func(t *testing.T) {
			disk := vfs.NewMem()
			b := open(t, options(disk))
			p := obtain(t, b, "t")
			owned(t, p, "g", 7)
			owned(t, p, "other", 3)
			require.NoError(t, b.Delete("t"))
			disk, b = again(t, disk, b)
			p = obtain(t, b, "t")
			require.EqualValues(t, 7, p.Groups().Epoch("g"))
			require.EqualValues(t, 7, p.Groups().Epoch("other"), "no group has one that it had")
			disk, b = again(t, disk, b)
			p = obtain(t, b, "t")
			require.EqualValues(t, 7, p.Groups().Epoch("g"), "the topic keeps where it begins")
			late := make(waitingCommit, 1)
			p.Groups().StartCommit(protocol.GroupOffset{Group: "g", Offset: 500, Epoch: 7}, commits.AnyOffset, late, 0)
			require.ErrorIs(t, <-late, protocol.Fenced)
			_, err := p.Groups().Claim("g", 7, func(error) {})
			require.ErrorIs(t, err, protocol.Fenced)

			owned(t, p, "g", p.Groups().Epoch("g")+1)
			require.NoError(t, b.Delete("t"))
			_, b = again(t, disk, b)
			topic, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1}})
			require.NoError(t, err)
			_, err = b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
			require.NoError(t, err)
			for _, p := range topic.Partitions() {
				require.EqualValues(t, 8, p.Groups().Epoch("g"), "also in partitions that came later")
			}
		})
	}
}

// Groups that were forgotten had epochs, too.
func TestEpochsOfForgottenGroupsAreSpentWithTheirTopic(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t")
	index, _, err := p.Groups().Reposition(&protocol.OwnerRecord{Group: "g", Epoch: 7}, nil)
	require.NoError(t, err)
	require.NoError(t, p.PartLog().WaitDurable(t.Context(), index))
	_, err = p.Topic().ForgetGroup(t.Context(), "g", p.Topic().Partitions())
	require.NoError(t, err)
	require.NoError(t, b.Delete("t"))
	require.EqualValues(t, 7, obtain(t, b, "t").Groups().Epoch("g"))
}

// What a partition that cannot be opened gave is not known, and taken for much.
func TestEpochsOfAPartitionThatCannotBeReadAreTakenForSpent(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	p := obtain(t, b, "t")
	owned(t, p, "g", 70)
	dir := p.dir
	require.NoError(t, b.Close())
	spoil(t, disk, dir)
	b = open(t, options(disk))
	topic, err := b.Topic("t")
	require.NoError(t, err)
	require.Error(t, topic.Partitions()[0].PartLog().Unavailable())
	require.NoError(t, b.Delete("t"))
	require.Greater(t, obtain(t, b, "t").Groups().Epoch("g"), uint32(70))
}

// A damaged EPOCHS file stops nobody, and gives no epoch twice.
func TestADamagedFileOfEpochsGivesNoneTwice(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	owned(t, obtain(t, b, "t"), "g", 70)
	require.NoError(t, b.Delete("t"))
	require.NoError(t, b.Close())
	f, err := disk.OpenWrite(catalog.EpochsFile)
	require.NoError(t, err)
	_, err = f.WriteAt([]byte("rot"), 20)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	b = open(t, options(disk))
	p := obtain(t, b, "t")
	first := p.Groups().Epoch("g")
	require.Greater(t, first, uint32(70))
	owned(t, p, "g", first+1)
	require.NoError(t, b.Delete("t"))
	require.NoError(t, b.Close())
	require.EqualValues(t, first+1, obtain(t, open(t, options(disk)), "t").Groups().Epoch("g"), "the file is written anew")
}

// A deletion whose epochs cannot be noted does not take place.
func TestATopicWhoseEpochsCannotBeNotedIsNotDeleted(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	owned(t, obtain(t, b, "t"), "g", 7)
	require.NoError(t, disk.MkdirAll(path.Join(catalog.EpochsFile+".tmp", "in the way")))
	require.Error(t, b.Delete("t"))
	_, err := b.Obtain("t")
	require.ErrorIs(t, err, code.ErrDamagedTopic)
	require.NoError(t, disk.RemoveAll(catalog.EpochsFile+".tmp"))
	require.EqualValues(t, 7, obtain(t, open(t, options(disk.CrashClean())), "t").Groups().State("g").Owner.Epoch, "the next start has it")
}

// Forgetting a group does not fail because of partitions where it never was.
func TestAGroupIsForgottenWhateverIsWrongWithPartitionsThatItNeverRead(t *testing.T) {
	disk := vfs.NewMem()
	b := open(t, options(disk))
	for _, name := range []string{"read", "other"} {
		_, err := b.Create(name, protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
		require.NoError(t, err)
	}
	read := obtain(t, b, "read")
	other := obtain(t, b, "other")
	w := make(waitingCommit, 1)
	read.Groups().StartCommit(protocol.GroupOffset{Group: "g"}, commits.AnyOffset, w, 0)
	require.NoError(t, <-w)
	broken := []string{path.Join(read.topic.dir, "1"), path.Join(other.topic.dir, "1")}
	require.NoError(t, b.Close())
	for _, dir := range broken {
		spoil(t, disk, dir)
	}
	b = open(t, options(disk))
	otherTopic := obtain(t, b, "other").topic
	n, err := otherTopic.ForgetGroup(t.Context(), "g", otherTopic.Partitions())
	require.NoError(t, err)
	require.Zero(t, n)
	readTopic := obtain(t, b, "read").topic
	n, err = readTopic.ForgetGroup(t.Context(), "g", readTopic.Partitions())
	require.ErrorIs(t, err, code.ErrUnavailable, "it was in the topic: what it is in the broken partition is not known")
	require.Equal(t, 1, n, "the others have forgotten it all the same")
	require.False(t, obtain(t, b, "read").Groups().Knows("g"))
}
