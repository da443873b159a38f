package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/guard"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/format/nodefile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The name of a staging directory.
const (
	stagePrefix = "restore-"
	stageSuffix = ".unfinished"
)

// lockName is the lock of a data directory.
const lockName = "LOCK"

// lostAndFound is what mkfs leaves in the root of a new file system.
const lostAndFound = "lost+found"

// restoreOptions specify what is restored.
type restoreOptions struct {
	topics []string // empty = all
	as     string   // name for the only topic
	allow  bool     // damage
	now    func() time.Time
}

// restore creates a data directory from an archive, or adds topics to an existing one.
//
// Durability: everything is durable when it returns nil. Errors leave the directory unchanged, or remove it if restore
// created it. The exceptions are a killed process, and a disk failure while several topics are added: those already
// added remain, complete.
func restore(ctx context.Context, from io.Reader, dir string, o restoreOptions) (report *Report, err error) {
	made, err := missing(dir)
	if err != nil {
		return nil, err
	}
	tree, err := vfs.OS(dir)
	if err != nil {
		return nil, err
	}
	defer func() {
		err = errors.Join(err, tree.Close())
		for _, d := range made {
			if err != nil {
				err = errors.Join(err, os.Remove(d))
			}
		}
	}()
	lock, existing, err := prepare(tree, dir, &o)
	if err != nil {
		return nil, err
	}
	if lock != nil {
		defer func() { err = errors.Join(err, lock.Close()) }()
	}
	r := restorer{tree: tree, only: o.topics, as: o.as, fresh: existing || o.as != "", allow: o.allow, now: o.now, dirs: map[string]bool{},
		topics: map[string]*restored{}, facts: map[string]*PartitionCopy{}, report: &Report{Partitions: []PartitionCopy{}, Damage: []Damage{}, Notes: []string{}},
		stage: fmt.Sprintf("%s%08x%s", stagePrefix, rand.Uint32(), stageSuffix)}
	defer func() { err = errors.Join(err, tree.RemoveAll(r.stage)) }()
	if err := r.mkdir(path.Join(r.stage, catalog.Root)); err != nil {
		return nil, err
	}
	if err := r.unpack(ctx, from); err != nil {
		return nil, err
	}
	if existing {
		if r.access != nil {
			r.report.note("the archive's users, tokens and rules are not restored into an existing data directory")
		}
		return r.report, r.join()
	}
	return r.report, r.place(dir)
}

// missing lists the directories that have to be made for dir, the innermost first.
func missing(dir string) (list []string, err error) {
	if dir, err = filepath.Abs(dir); err != nil {
		return nil, err
	}
	for {
		info, err := os.Stat(dir)
		switch {
		case err == nil && !info.IsDir():
			return nil, cli.Usagef("restore: %s is not a directory", dir)
		case err == nil:
			return list, nil
		case !errors.Is(err, fs.ErrNotExist):
			return nil, err
		}
		list = append(list, dir)
		dir = filepath.Dir(dir)
	}
}

// prepare checks the target. An empty directory accepts everything. A data directory accepts topics that it does not
// have, and is locked to keep brokers out.
func prepare(tree vfs.FS, dir string, o *restoreOptions) (lock io.Closer, existing bool, err error) {
	err = vacant(tree, dir, "")
	if err == nil || len(o.topics) == 0 || !exists(tree, catalog.Root) {
		return nil, false, err
	}
	if lock, err = takeLock(tree, dir); err != nil {
		return nil, false, err
	}
	names := o.topics
	if o.as != "" {
		names = []string{o.as}
	}
	for _, name := range names {
		if err := unused(tree, name); err != nil {
			return nil, false, errors.Join(err, lock.Close())
		}
	}
	return lock, true, nil
}

// vacant fails if the directory contains anything but stage, a lock and lost+found.
func vacant(tree vfs.FS, dir, stage string) error {
	list, err := tree.ReadDir(".")
	if err != nil {
		return err
	}
	for _, e := range list {
		switch {
		case e.Name == stage, e.Name == lockName, e.Dir && e.Name == lostAndFound:
		case strings.HasPrefix(e.Name, stagePrefix) && strings.HasSuffix(e.Name, stageSuffix):
			return fmt.Errorf("%s belongs to a restore that was interrupted or is still running: remove it if none is running", filepath.Join(dir, e.Name))
		default:
			return fmt.Errorf("%s is not empty: it contains %.100q; to add a topic to a data directory, select it with --topic", dir, e.Name)
		}
	}
	return nil
}

// unused fails if a topic of that name exists.
func unused(tree vfs.FS, name string) error {
	list, err := tree.ReadDir(catalog.Root)
	if err != nil {
		return err
	}
	for _, e := range list {
		if other, _, ok := catalog.Split(e.Name); ok && other == name {
			return fmt.Errorf("topic %q already exists; --as NAME restores it under another name", name)
		}
	}
	return nil
}

// takeLock locks the data directory against brokers.
func takeLock(tree vfs.FS, dir string) (io.Closer, error) {
	lock, err := tree.Lock(lockName, fmt.Sprintf("millrace restore, pid %d", os.Getpid()))
	if errors.Is(err, vfs.ErrLocked) {
		err = fmt.Errorf("%s: a broker is using it, stop it first: %w", dir, err)
	}
	return lock, err
}

// place moves the staged topics into an empty directory with one rename, under its lock.
func (r *restorer) place(dir string) (err error) {
	lock, err := takeLock(r.tree, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if err := vacant(r.tree, dir, r.stage); err != nil {
		return err
	}
	if r.raised {
		err = nodefile.Raise(r.tree)
	}
	if err == nil && r.access != nil {
		err = sealed.Write(r.tree, guard.File, guard.Kind, auth.Version, r.access)
	}
	if err == nil {
		err = r.tree.Rename(path.Join(r.stage, catalog.Root), catalog.Root)
	}
	if err != nil {
		for _, suffix := range []string{"", ".prev", ".tmp"} {
			err = errors.Join(err, r.tree.RemoveAll(nodefile.Name+suffix), r.tree.RemoveAll(guard.File+suffix))
		}
		return err
	}
	return r.tree.SyncDir(".")
}

// join adds the topics to a data directory; its lock is held.
func (r *restorer) join() error {
	if r.raised {
		if err := nodefile.Raise(r.tree); err != nil {
			return err
		}
	}
	for _, t := range r.topics {
		if err := unused(r.tree, t.name); err != nil {
			return err
		}
		if err := r.tree.Rename(path.Join(r.stage, t.dir), t.dir); err != nil {
			return err
		}
	}
	return r.tree.SyncDir(catalog.Root)
}
