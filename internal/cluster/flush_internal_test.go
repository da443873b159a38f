package cluster

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/testenv/disktest"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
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
	n.runs.history.Distrust = &distrust{Why: "rolled back"}
	_, err = n.admitReplicas()
	return n.runs.history.Distrust == nil, err
}
