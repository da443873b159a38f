package inspect

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/storage/redo"
)

// DumpCommand is the command dump.
var DumpCommand = cli.Command{
	Name:    "dump",
	Offline: true,
	Args:    "FILE | DIR",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Decode a file of the data directory",
	Help: "# Files\n" +
		"FILE is a segment (.wal), an index (.idx), a journal file (JOURNAL.0, JOURNAL.1) or a small checksummed file " +
		"(NODE, MANIFEST, TOPIC, ACCESS, .state). DIR lists a directory's contents. It writes nothing and takes no lock, " +
		"so it works while the broker runs, although the end of a growing log may then look torn.\n" +
		"# Segments and indexes\n" +
		"A segment is shown frame by frame: file position, first offset, index, term, records, bytes, time, kind and " +
		"checksum result. Its frames in the journal are included. After damage, it searches for the next valid frame. " +
		"Gaps are not damage if the MANIFEST marks the segment as compacted. Each index entry is compared with its frame.\n" +
		"The messages of a producer's transaction have the kind aborted, or undecided if the segment does not show " +
		"that they were committed. Their outcome may then be in a later segment.\n" +
		"# Exit codes\n" +
		"The exit code is 6 if a check fails, and 3 if the segment ends before --at.",
	Prepare: `millrace produce orders hi -q; rm -rf restored orders.tar; millrace backup data orders.tar --topic orders -q; millrace restore orders.tar restored -q`,
	Examples: `millrace dump restored # what is in a data directory
millrace dump restored/topics/orders.*/0/*.wal --records # a log, frame by frame`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var o Options
		fs.BoolVar(&o.Records, "records", false, "show keys, values and headers, and decode control records")
		fs.BoolVar(&o.Secrets, "secrets", false, "show the password keys, token hashes and broker secret in ACCESS")
		fs.BoolVar(&o.Hex, "hex", false, "show each frame's bytes, field by field (text only)")
		fs.Uint64Var(&o.At, "at", 0, "start at the frame that holds `OFFSET`")
		fs.Int64Var(&o.Most, "n", 0, "show `N` frames or entries at most; 0 = all")
		return func(ctx context.Context, c *cli.Call) error {
			if o.Hex && c.Output != cli.OutputText && c.Output != "" {
				return cli.Usagef("dump: --hex requires -o text")
			}
			if o.Most < 0 {
				return cli.Usagef("dump: -n %d: must not be negative", o.Most)
			}
			return Dump(ctx, c, c.Args[0], o)
		}
	},
}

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
