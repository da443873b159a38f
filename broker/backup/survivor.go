package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage/redo"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// cutSurvivor takes a snapshot of the directory of a stopped member of a cluster that has lost its majority. It locks
// the directory, and presents the member's metadata and logs as the directory of a standalone broker. The member may
// lack the last messages, so each log gets an epoch above any that the cluster has used.
func cutSurvivor(ctx context.Context, disk vfs.FS, dir string, o Options, now func() time.Time) (*snapshot, error) {
	began := now()
	lock, err := disk.Lock(lockName, "millrace backup")
	if err != nil {
		return nil, fmt.Errorf("%s: --survivor needs a stopped node: %w", dir, err)
	}
	image, err := cluster.ReadSurvivorImage(cluster.Directory{Name: dir, Disk: disk})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", dir, err), lock.Close())
	}
	tree, err := survivorTree(disk, image)
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	head := backupfile.Head{Created: began.UTC(), Cut: began.UTC(), Node: nodeID(disk), Survivor: true}
	head.SetLevel(meta.CurrentLevel)
	s, err := tree.snapshot(ctx, snapshot{only: o.Topics, now: now, head: head, holders: []func() error{lock.Close}})
	if err != nil {
		return nil, err
	}
	for _, t := range s.sorted() {
		for _, p := range t.parts {
			p.manifest.Epoch += image.Epochs[p.dir]
		}
	}
	if !o.copiesUsers() {
		s.access = nil
	}
	return s, nil
}

// survivorTree presents a cluster member's data as the directory of a standalone broker. It has the files that image
// derives from the metadata, and the member's logs as they would be after a replay of its journal. Nothing on disk is
// changed.
func survivorTree(disk vfs.FS, image *cluster.SurvivorImage) (*virtualTree, error) {
	journal, err := redo.Read(disk)
	if err != nil {
		return nil, err
	}
	view := redo.Overlay{FS: disk, Contents: journal}
	tree, err := newVirtualTree()
	for _, f := range image.Files {
		err = errors.Join(err, tree.add(f.Name, f.Data, nil))
	}
	for dir := range image.Epochs {
		err = errors.Join(err, tree.MkdirAll(dir), mirror(tree, view, dir))
	}
	return tree, err
}

// mirror makes all files below dir in from appear under the same names in tree, without copying their content. A
// missing dir is no error.
func mirror(tree *virtualTree, from vfs.FS, dir string) error {
	entries, err := from.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		name := path.Join(dir, e.Name)
		if e.Dir {
			err = errors.Join(err, mirror(tree, from, name))
			continue
		}
		err = errors.Join(err, tree.add(name, nil, func(empty vfs.File) (vfs.File, error) {
			if err := empty.Close(); err != nil {
				return nil, err
			}
			return from.Open(name)
		}))
	}
	return err
}
