package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/storage/redo"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// backupSurvivor writes an archive from the directory of a stopped member of a cluster that has lost its majority
// (--survivor). It locks the directory, and presents the member's metadata and logs as the directory of a standalone
// broker, which is then copied as usual. The member may lack the last messages, so each log gets an epoch above any
// that the cluster has used.
func backupSurvivor(ctx context.Context, c *cli.Call, disk vfs.FS, o *backupOptions) (report *Report, err error) {
	dir, began := c.Args[0], c.Now()
	lock, err := disk.Lock(lockName, "millrace backup")
	if err != nil {
		return nil, fmt.Errorf("%s: --survivor needs a stopped node: %w", dir, err)
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	image, err := cluster.ReadSurvivorImage(cluster.Directory{Name: dir, Disk: disk})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", dir, err)
	}
	tree, err := survivorTree(disk, image)
	if err != nil {
		return nil, err
	}
	s, err := tree.snapshot(ctx, snapshot{only: o.topics, now: c.Now})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.release()) }()
	for _, t := range s.sorted() {
		for _, p := range t.parts {
			p.manifest.Epoch += image.Epochs[p.dir]
		}
	}
	if o.noUsers {
		s.access = nil
	}
	head := backupfile.Head{Created: began.UTC(), Cut: began.UTC(), Node: nodeID(disk), Survivor: true}
	head.SetLevel(meta.CurrentLevel)
	return writeArchive(ctx, c, c.Args[1], &cutSnapshot{snapshot: s, head: head}, o)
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
