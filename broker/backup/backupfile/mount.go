package backupfile

import (
	"context"

	"github.com/millrace-mq/millrace/storage/vfs"
)

type mountKey struct{ dir string }

// WithMount makes backups and restores use tree as the data directory dir. The simulation's disks are in memory.
func WithMount(ctx context.Context, dir string, tree vfs.FS) context.Context {
	return context.WithValue(ctx, mountKey{dir}, borrowed{tree})
}

// Mounted returns what WithMount gave for a data directory, or nil. Closing it has no effect.
func Mounted(ctx context.Context, dir string) vfs.FS {
	tree, _ := ctx.Value(mountKey{dir}).(vfs.FS)
	return tree
}

// borrowed is a file system that has another owner.
type borrowed struct{ vfs.FS }

// Close implements vfs.FS.
func (borrowed) Close() error { return nil }
