package replica

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"sync"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage"
)

// archiveCopy lets Stop end a copy into the archive. Such a copy is not a job, because it can take hours, and the
// replica has to mirror and lead meanwhile.
type archiveCopy struct {
	mu      sync.Mutex
	ended   bool
	cancel  context.CancelFunc // of the copy in progress
	running sync.WaitGroup
}

// run calls work with a context that end can cancel, so that stopping the replica interrupts a long copy and waits for
// it. After end it returns storage.ErrClosed without calling work. Calls must not overlap.
func (a *archiveCopy) run(ctx context.Context, work func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	a.mu.Lock()
	if a.ended {
		a.mu.Unlock()
		return storage.ErrClosed
	}
	a.cancel = cancel
	a.running.Add(1)
	a.mu.Unlock()
	defer a.running.Done()
	return work(ctx)
}

// end cancels the copy in progress and waits for it.
func (a *archiveCopy) end() {
	a.mu.Lock()
	a.ended = true
	if a.cancel != nil {
		a.cancel()
	}
	a.mu.Unlock()
	a.running.Wait()
}

// MayLackArchive reports whether frames were removed or compacted before the start of the log, so that another replica
// may have archived what this one has not.
func (g *Group) MayLackArchive() bool { return g.replica != nil && g.replica.First() > 1 }

// ArchiveLack asks the replica on another node for the list of its archive, and returns how many bytes of that this
// replica lacks. It copies nothing.
func (g *Group) ArchiveLack(ctx context.Context, node meta.NodeID) (bytes int64, err error) {
	if g.replica == nil {
		return 0, g.Status().Err
	}
	return g.replica.ArchiveLack(func(request []byte) ([]byte, error) { return g.askFiles(ctx, node, request) })
}

// CopyArchive copies the archived segments that this replica lacks from the replica on another node, within this node's
// CopyRate. left is how many bytes it could not take yet; see storage.Replica.CopyArchive.
//
// Ownership: calls of CopyArchive and AdoptArchives must not overlap, and need MayLackArchive.
func (g *Group) CopyArchive(ctx context.Context, node meta.NodeID) (left int64, err error) {
	err = g.archive.run(ctx, func(ctx context.Context) (err error) {
		left, err = g.replica.CopyArchive(g.copier(ctx, node))
		return err
	})
	return left, err
}

// AdoptArchives saves the archived segments of the old copies that a rebuild or recovery has set aside in AsideDir. It
// copies whatever this replica's archive lacks, and then removes that directory. If the replica must catch up before it
// can take them all, it keeps the directory and returns behind. The replica must not be Rebuilding.
func (g *Group) AdoptArchives(ctx context.Context) (behind bool, err error) {
	disk, root := g.n.cfg.Store.FS(), AsideDir(g.cfg.ID)
	err = g.archive.run(ctx, func(ctx context.Context) error {
		copies, err := disk.ReadDir(root)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		} else if err != nil {
			return err
		}
		for _, c := range copies {
			ask, err := g.replica.ArchiveIn(path.Join(root, c.Name))
			if err != nil {
				return err
			}
			left, err := g.replica.CopyArchive(func(request []byte) ([]byte, error) {
				reply, err := ask(request)
				return reply, errors.Join(err, g.n.copy.pacer.pace(ctx, len(reply)), ctx.Err())
			})
			if behind = left > 0; behind || err != nil {
				return err
			}
		}
		if err := disk.RemoveAll(root); err != nil {
			return err
		}
		return disk.SyncDir(asideRoot)
	})
	return behind, err
}
