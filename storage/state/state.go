// Package state is the format of a log's checkpoints: sealed files named <index, 20 digits>.state, each with the
// state built by the frames up to that index. The first line of the body is the log's directory, so that a log does
// not load the checkpoint of another log or of an earlier topic with the same name:
//
//	millrace state 2 <bytes of body> <xxhash64 of body>\n
//	topics/orders.00c5…/0\n
//	the caller's state
//
// Format 1 has no such line and is accepted without that check.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
package state

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const (
	kind    = "state"
	version = 2
)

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

// Write writes the checkpoint at an index of the log in dir, as a path below the data directory.
//
// Durability, bounds and errors: as sealed.Write.
func Write(log vfs.FS, dir string, index uint64, body []byte) error {
	return sealed.Write(log, Name(index), kind, version, []byte(dir+"\n"), body)
}

// Read reads a checkpoint of the log in dir. A caller that inspects part of a data directory may know only the end
// of that path.
//
// Errors: fs.ErrNotExist; *sealed.Error for damage, the checkpoint of another log, or sealed.ErrNewer.
func Read(log vfs.FS, dir, name string) (body []byte, err error) {
	all, err := sealed.ReadFile(log, name)
	if err != nil {
		return nil, err
	}
	return Decode(dir, name, all)
}

// Decode returns the body of all, the bytes of the checkpoint file name, after checking that it belongs to the log in
// dir.
//
// Ownership: the body aliases all. Errors: those of Read, except fs.ErrNotExist.
func Decode(dir, name string, all []byte) (body []byte, err error) {
	body, v, err := sealed.Decode(name, all, kind, version)
	if err != nil || v < version {
		return body, err
	}
	whose, body, _ := bytes.Cut(body, []byte{'\n'})
	if string(whose) != dir && dir != "." && !strings.HasSuffix(string(whose), "/"+dir) {
		return nil, &sealed.Error{Path: name, Err: fmt.Errorf("is a checkpoint of %q, want %q", whose, dir)}
	}
	return body, nil
}

// Move rewrites the checkpoints of a log that was moved from the directory from to the directory to, so that they
// name the new one. Unusable checkpoints are left unchanged.
//
// Durability: as of Write. Errors: sealed.ErrNewer; those of the disk.
func Move(log vfs.FS, from, to string) error {
	indexes, err := List(log)
	for _, index := range indexes {
		name := Name(index)
		body, rerr := Read(log, from, name)
		if _, bad := errors.AsType[*sealed.Error](rerr); bad && !errors.Is(rerr, sealed.ErrNewer) {
			continue
		}
		if rerr == nil {
			rerr = errors.Join(Write(log, to, index, body), log.Remove(name+".prev"))
		}
		err = errors.Join(err, rerr)
	}
	return err
}
