//go:build !skiplong

package cluster

import (
	"errors"
	"path"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/disktest"
)

func TestStepsOfARecoveryAreDurable(t *testing.T) {
	from, disk := vfs.NewMem(), vfs.NewMem()
	require.NoError(t, errors.Join(from.MkdirAll("log"), sealed.WriteFile(from, "log/segment", []byte("frames"))))
	require.NoError(t, copyTree(t.Context(), from, "log", disk, "staged/log"))
	disktest.RequireDurable(t, disk, ".")
	require.NoError(t, moveDir(disk, "staged/log", "topics/log"))
	disktest.RequireDurable(t, disk, ".")
	require.NoError(t, markSuperseded(disk, errors.New("recovered elsewhere")))
	disktest.RequireDurable(t, disk, ".")
}

func TestMarkOfADuplicateIsDurable(t *testing.T) {
	disk := vfs.NewMem()
	n := &Node{options: Options{Disk: disk}}
	require.ErrorIs(t, n.markDuplicate("elsewhere"), ErrDuplicate)
	disktest.RequireDurable(t, disk, ".")
}

// AdmitAfterDistrust runs the step that ends a distrust of the partitions' replicas, and reports whether it has ended.
func (n *Node) AdmitAfterDistrust() (trusted bool, err error) {
	n.rollback.history.Distrust = &distrust{Why: "rolled back"}
	_, err = n.admitReplicas()
	return n.rollback.history.Distrust == nil, err
}

func TestSeedIsMovedDurably(t *testing.T) {
	disk := vfs.NewMem()
	require.NoError(t, errors.Join(vfs.MakeDir(disk, "restoring/log"), vfs.MakeDir(disk, "topics")))
	var flushed []string
	disk.OnSync(func(_, name string) { flushed = append(flushed, name) })
	require.NoError(t, moveDurably(disk, "restoring/log", "topics/log"))
	require.Equal(t, []string{".", "topics", "restoring"}, flushed, "the target is durable before the source is removed")
}

// AdoptMovedSeed repeats the adoption of a log that an earlier attempt has put on disk without a flush.
func (n *Node) AdoptMovedSeed(disk vfs.FS) error {
	p := topicPartition{topic: &meta.Topic{Name: "orders", ID: 7, Partitions: []meta.Partition{{Restored: 1}}}}
	again := &Node{options: Options{Disk: disk}, raft: n.raft}
	return errors.Join(vfs.MakeDir(disk, path.Dir(p.dir())), disk.MkdirAll(p.dir()), again.adoptSeed(p, meta.Replica{ID: 1}))
}
