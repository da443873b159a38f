package inspect

import (
	"errors"
	"io"
	"os"
	"path"
	"path/filepath"

	"github.com/millrace-mq/millrace/broker/repair"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/storage/redo"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// dumpJournal lists the records of one file of the broker's journal, which holds copies of recent appends. It prints at
// most o.Most records but checks all, and fails with the exit code for damage if it finds any.
func dumpJournal(c *cli.Call, f *os.File, size int64, o Options) error {
	file, err := redo.ReadFile(f.Name(), f, size)
	if err != nil {
		return err
	}
	out := c.Rows("batch", "kind", "file", "pos", "bytes")
	var records int64
	damage := file.Walk(0, func(r redo.Record) {
		if records++; o.Most == 0 || records <= o.Most {
			out.Add(r.At, r.Kind.String(), r.Path, r.Pos, len(r.Bytes))
		}
	})
	if err := out.Flush(); err != nil {
		return err
	}
	c.Notice("generation %d, %s", file.Generation(), cli.Plural(int(records), "record"))
	if len(damage) > 0 {
		return cli.WithCode(cli.ExitDamage, &damage[0])
	}
	return nil
}

// withJournal calls dump with the content of the segment file f as a broker would see it after starting. Recent frames
// may be only in the data directory's journal, so these are laid over the file. A file outside a data directory, or one
// whose journal is unreadable, is dumped as it is.
func withJournal(c *cli.Call, f *os.File, size int64, dump func(r io.ReaderAt, size int64) error) (err error) {
	abs, err := filepath.Abs(f.Name())
	if err != nil {
		return err
	}
	dataDir, below, ok := repair.EnclosingDataDir(filepath.Dir(abs))
	if !ok {
		return dump(f, size)
	}
	tree, err := vfs.OS(dataDir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, tree.Close()) }()
	name := path.Join(below, filepath.Base(abs))
	contents, err := redo.Read(tree)
	if err != nil {
		c.Notice("shown without the journal: %v", err)
	}
	if err != nil || contents.Last(name) == nil {
		return dump(f, size)
	}
	file, err := redo.Overlay{FS: tree, Contents: contents}.Open(name)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	if size, err = file.Size(); err != nil {
		return err
	}
	c.Notice("shown with its frames in the journal")
	return dump(file, size)
}
