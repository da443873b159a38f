package repair

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// topicEntry is a directory entry that has the name of a topic's directory.
type topicEntry struct {
	path  string // below the tree
	name  string
	id    uint64
	isDir bool
}

// checkTopics adds as damage the problems that keep a broker from serving a topic although its logs may be intact: an
// entry that is no directory, unreadable settings, a second directory for the same name, or a missing partition.
// Settings from a newer release, or a lack of permission, are errors instead, since they say nothing about the data.
func (f *Report) checkTopics(tree vfs.FS, topics []topicEntry) error {
	first := make(map[string]string) // directory of each topic, by parent and name
	for _, t := range topics {
		if !t.isDir {
			f.Damage = append(f.Damage, Damage{File: t.path, Kind: "the topic is not served: this is a symbolic link or a file, not a directory"})
			continue
		}
		saved, err := catalog.Read(tree, t.path, t.name, t.id)
		if errors.Is(err, sealed.ErrNewer) || errors.Is(err, fs.ErrPermission) {
			return err
		}
		if err != nil {
			file := path.Join(t.path, catalog.File)
			if !slices.ContainsFunc(f.Damage, func(d Damage) bool { return d.File == file }) {
				f.Damage = append(f.Damage, Damage{File: file, Kind: "the topic is not served: " + err.Error()})
			}
			continue
		}
		key := path.Join(path.Dir(t.path), t.name)
		if other, twice := first[key]; twice {
			f.Damage = append(f.Damage, Damage{File: t.path, Kind: fmt.Sprintf("this directory is not served: topic %s is in %s", t.name, other)})
			continue
		}
		first[key] = t.path
		for n := range saved.Made {
			if err := f.checkPartitionExists(tree, path.Join(t.path, strconv.Itoa(n))); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkPartitionExists adds damage if the directory of a partition that its topic has created is missing or holds no
// log. The check of the logs would not notice that, because it visits only the logs that it finds.
func (f *Report) checkPartitionExists(tree vfs.FS, dir string) error {
	entry, err := tree.Stat(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err != nil || !entry.Dir {
		f.Damage = append(f.Damage, Damage{File: dir, Kind: "the partition's directory is missing"})
		return nil
	}
	entries, err := tree.ReadDir(dir)
	if err == nil && !slices.ContainsFunc(entries, isLogFile) {
		f.Damage = append(f.Damage, Damage{File: dir, Kind: "the partition's directory has neither a manifest nor a segment"})
	}
	return err
}

// isLogFile reports whether a file makes its directory a partition.
func isLogFile(e vfs.Entry) bool {
	return !e.Dir && (e.Name == "MANIFEST" || e.Name == "MANIFEST.prev" || path.Ext(e.Name) == walSuffix)
}
