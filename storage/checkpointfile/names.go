package checkpointfile

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// This file names a log's checkpoints: sealed files named <index, 20 digits>.state, each with the
// state built by the frames up to that index. A checkpoint names its log's directory, so that a log does not load the
// checkpoint of another log or of an earlier topic with the same name. A large one has chunks in the same directory.

// Suffix ends the names of checkpoints.
const Suffix = ".state"

// Name is the name of the checkpoint at an index.
func Name(index uint64) string { return fmt.Sprintf("%020d%s", index, Suffix) }

// Index parses the index from a file name; ok reports whether it is the name of a checkpoint.
func Index(name string) (index uint64, ok bool) {
	s, ok := strings.CutSuffix(name, Suffix)
	if !ok || len(s) != 20 {
		return 0, false
	}
	index, err := strconv.ParseUint(s, 10, 64)
	return index, err == nil
}

// List lists the indexes of the checkpoints in a log's directory, newest first.
func List(log vfs.FS) (indexes []uint64, err error) {
	files, err := log.ReadDir(".")
	for _, f := range files {
		if index, ok := Index(f.Name); ok {
			indexes = append(indexes, index)
		}
	}
	slices.Reverse(indexes)
	return indexes, err
}

// Move rewrites the checkpoints of a log that was moved from the directory from to the directory to, so that they
// name the new one. Unusable checkpoints are left unchanged.
//
// Durability: as of File.Write. Errors: sealed.ErrNewer; those of the disk.
func Move(log vfs.FS, from, to string) error {
	indexes, err := List(log)
	for _, index := range indexes {
		name := Name(index)
		file, rerr := Read(log, from, name)
		if _, bad := errors.AsType[*sealed.Error](rerr); bad && !errors.Is(rerr, sealed.ErrNewer) {
			continue
		}
		if rerr == nil {
			rerr = errors.Join(file.Write(log, to, name), log.Remove(name+".prev"))
		}
		err = errors.Join(err, rerr)
	}
	return err
}
