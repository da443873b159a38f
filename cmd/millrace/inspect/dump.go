package inspect

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/storage/redo"
)

// Options specify what Dump shows.
type Options struct {
	Records bool   // print keys, values, headers and decoded control records
	Secrets bool   // print the broker's secret and the password and token hashes in ACCESS
	Hex     bool   // the bytes of each frame, field by field; text output only
	At      uint64 // begin with the frame that holds this offset
	Most    int64  // frames or entries; 0 = all
}

// Dump prints the contents of name, which may be a log, an index, a journal file, a sealed file or a directory. It
// takes no lock.
//
// Errors: a file that is missing, unknown or damaged, with their exit codes; those
// of reading and printing.
func Dump(ctx context.Context, c *cli.Call, name string, o Options) (err error) {
	f, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return cli.WithCode(cli.ExitNotFound, err)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if info.IsDir() {
		return dumpDir(ctx, c, name)
	}
	if !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", name)
	}
	head := make([]byte, 16)
	n, err := f.ReadAt(head, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	switch kindOfFile(name, head[:n]) {
	case fileLog:
		return withJournal(c, f, info.Size(), func(r io.ReaderAt, size int64) error { return dumpLog(ctx, c, name, r, size, o) })
	case fileJournal:
		return dumpJournal(c, f, info.Size(), o)
	case fileIndex:
		return dumpIndex(ctx, c, f, info.Size(), o)
	case fileSealed:
		return dumpSealed(c, f, info.Size(), o.Secrets)
	}
	return cli.WithCode(cli.ExitUsage, fmt.Errorf("%s is not a log (.wal), an index (.idx) or a checksummed file", name))
}

// fileKind is a kind of file of the data directory.
type fileKind string

const (
	fileLog     fileKind = "log"
	fileIndex   fileKind = "index"
	fileJournal fileKind = "journal"
	fileSealed  fileKind = "sealed"
	fileLock    fileKind = "lock"
	fileOther   fileKind = "other"
)

const (
	logSuffix   = ".wal"
	indexSuffix = ".idx"
	sealedMagic = "millrace "
)

// kindOfFile detects a file's kind from its name, or else from its first bytes, so that a renamed copy can be dumped
// too. A segment has no header of its own, and is recognized by 0x01, the first byte of a stored frame.
func kindOfFile(name string, head []byte) fileKind {
	switch base := filepath.Base(name); {
	case filepath.Ext(base) == logSuffix:
		return fileLog
	case filepath.Ext(base) == indexSuffix:
		return fileIndex
	case bytes.HasPrefix(head, []byte(sealedMagic)):
		return fileSealed
	case slices.Contains(redo.Names[:], base), bytes.HasPrefix(head, []byte(redo.Magic)):
		return fileJournal
	case base == "LOCK":
		return fileLock
	case bytes.HasPrefix(head, []byte(indexMagic)):
		return fileIndex
	case len(head) > 0 && head[0] == 0x01:
		return fileLog
	}
	return fileOther
}
