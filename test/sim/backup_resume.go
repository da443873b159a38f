package sim

import (
	"context"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/sim/workload"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// restoreOnto runs a restore onto the disk of a node. One from a store may first be interrupted twice, each time at a
// random write or rename and perhaps with a power cut. The model then judges the result like any other.
func (w *backups) restoreOnto(ctx context.Context, n *clustertest.Node, restore *command) error {
	rng := w.Rand("interrupted restores " + w.Now().String())
	for i := 0; i < 2 && restore.stdin == nil && w.On("backup.interrupted_restores", 70); i++ {
		running, interrupt := context.WithCancel(ctx)
		var left atomic.Int64
		left.Store(1 + rng.Int64N(workload.OneOf[int64](rng, 5, 20, 80)))
		disk := vfs.Fault(n.Disk, func(op vfs.Op) error {
			if (op.Kind == vfs.OpWrite || op.Kind == vfs.OpRename) && left.Add(-1) == 0 {
				interrupt()
			}
			return nil
		})
		err := w.execute(backupfile.WithMount(running, targetDir, disk), restore)
		interrupt()
		switch {
		case left.Load() > 0:
			return err
		case backupfile.Exists(n.Disk, catalog.Root): // the interruption came too late
			return nil
		}
		w.Reach("interrupted restore")
		if rng.IntN(2) == 0 {
			n.Disk = n.Disk.Crash(rng)
		}
	}
	return w.execute(backupfile.WithMount(ctx, targetDir, n.Disk), restore)
}
