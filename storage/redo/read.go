package redo

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/storage/ends"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Damage is a part of the journal that was durable and cannot be read.
type Damage struct {
	File string
	Pos  int64
	Why  string
}

// Error names the file and the position.
func (d *Damage) Error() string { return fmt.Sprintf("%s at %d: %s", d.File, d.Pos, d.Why) }

// Record is one record of a file.
type Record struct {
	At    int64 // position of its batch
	Kind  Kind
	Path  string // of the segment, or the directory of a FORGET; empty if its NAME record is lost
	Pos   int64  // in the segment
	Bytes []byte // of a DATA record
}

// File is one journal file in memory.
type File struct {
	name string
	header
	bytes []byte
}

// ReadFile reads a journal file of size bytes.
//
// Errors: sealed.ErrNewer; those of the disk.
func ReadFile(name string, r io.ReaderAt, size int64) (*File, error) {
	h, _, err := readHeader(r)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	f := &File{name: name, header: h, bytes: make([]byte, min(size, MaxBytes))}
	n, err := r.ReadAt(f.bytes, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	f.bytes = f.bytes[:n]
	return f, nil
}

// Generation is that of the header; 0 = it cannot be read.
func (f *File) Generation() Generation { return f.generation }

// Walk calls each for the records in order, and returns the damage.
//
// A batch that fails its check is damage only if it had been flushed. Otherwise it is a write that a crash tore, and
// the file ends there. durable is a position up to which the caller knows that the file was flushed, and each later
// intact batch also says how far it was.
func (f *File) Walk(durable int64, each func(Record)) (damage []Damage) {
	if f.generation == 0 {
		return []Damage{{f.name, 0, "both copies of the header are damaged"}}
	}
	type batch struct {
		pos     int64
		records []byte
	}
	var batches []batch
	// Every position is tried, so that batches after damaged bytes are found too.
	for pos := int64(firstBatch); pos < int64(len(f.bytes)); pos++ {
		if records, flushed, ok := f.batchAt(f.bytes, pos); ok {
			batches, durable = append(batches, batch{pos, records}), max(durable, flushed)
			pos += int64(batchHead+len(records)) - 1
		}
	}
	// Walk the batches. A gap before one is damage if that part had been flushed, and otherwise ends the file.
	paths, end := map[uint32]string{}, int64(firstBatch)
	for _, b := range batches {
		if b.pos > end {
			if end >= durable {
				return damage
			}
			damage = append(damage, Damage{f.name, end, fmt.Sprintf("%d bytes that were durable fail their check", b.pos-end)})
		}
		if !walkBatch(b.pos, b.records, paths, each) {
			damage = append(damage, Damage{f.name, b.pos, "malformed record"})
		}
		end = b.pos + int64(batchHead+len(b.records))
	}
	if end < durable {
		damage = append(damage, Damage{f.name, end, fmt.Sprintf("%d bytes that were durable are missing or fail their check", durable-end)})
	}
	return damage
}

// walkBatch calls each for the records in b, the batch at position at, and reports whether all of them are well-formed.
// paths maps the segment numbers to their paths, and NAME records add to it.
func walkBatch(at int64, b []byte, paths map[uint32]string, each func(Record)) bool {
	for len(b) >= recordHead {
		r := Record{At: at, Kind: Kind(b[0]), Pos: int64(binary.BigEndian.Uint32(b[5:]))}
		number, end := binary.BigEndian.Uint32(b[1:]), recordHead+int64(binary.BigEndian.Uint32(b[9:]))
		if end > int64(len(b)) {
			return false
		}
		body := b[recordHead:end:end]
		b = b[end:]
		switch r.Kind {
		case KindName:
			if r.Path = string(body); !fs.ValidPath(r.Path) || path.Ext(r.Path) != ".wal" {
				return false
			}
			paths[number] = r.Path
		case KindData:
			r.Path, r.Bytes = paths[number], body
		case KindForget:
			r.Path = string(body)
		default:
			return false
		}
		each(r)
	}
	return len(b) == 0
}

// extent is bytes of a segment.
type extent struct {
	pos   int64
	bytes []byte
}

func (e extent) end() int64 { return e.pos + int64(len(e.bytes)) }

// Contents is what a journal holds. The zero value is an empty journal.
//
// Bounds: the size of the files, and 32 bytes for each record.
type Contents struct {
	Damage []Damage

	files  []*File                        // in the order in which they may be emptied
	byPath map[string]map[string][]extent // by directory and file name; ascending
}

// Read reads the journal of the data directory in fsys. The result is empty if NODE says that no journal is in use, or
// fsys is not a data directory. If a broker is running there, everything that it acknowledged before the call is in the
// result, or is in the segments when Read returns.
//
// Errors: sealed.ErrNewer; those of the disk. Damage is in the result.
func Read(fsys vfs.FS) (*Contents, error) {
	for try := 1; ; try++ {
		// A running broker may be rewriting a file, which looks like damage, so damage is read again.
		if c, err := read(fsys); err != nil || len(c.Damage) == 0 || try == readTries {
			return c, err
		}
	}
}

// readTries is how many times Read must find damage before it reports it, because a file that a broker writes or reuses
// meanwhile can look damaged.
const readTries = 10

// read is one attempt of Read. It applies the records of the older generation before those of the newer one. It looks
// for a journal also if NODE is missing or damaged, since NODE then cannot say that there is none.
func read(fsys vfs.FS) (*Contents, error) {
	c := &Contents{byPath: map[string]map[string][]extent{}}
	node, err := nodefile.Read(fsys)
	_, damaged := errors.AsType[*sealed.Error](err)
	unknown := errors.Is(err, fs.ErrNotExist) || damaged && !errors.Is(err, sealed.ErrNewer)
	if !node.Journal && !unknown {
		return c, err
	}
	table, err := readEnds(fsys)
	if err != nil {
		return nil, err
	}
	var files []*File
	for _, name := range Names {
		f, err := readNamed(fsys, name)
		switch {
		case err == nil:
			files = append(files, f)
		case !errors.Is(err, fs.ErrNotExist):
			return nil, err
		case node.Journal:
			c.Damage = append(c.Damage, Damage{name, 0, "file is missing"})
		}
	}
	slices.SortFunc(files, func(a, b *File) int { return cmp.Compare(a.generation, b.generation) })
	for _, f := range files {
		var durable int64
		// For a journal file, ENDS has the salt in Offset and the flushed position in Index. Another salt is from an
		// earlier use of the file.
		if e := table.Of(f.name); e.Offset == f.salt {
			durable = int64(min(e.Index, MaxBytes))
		}
		// Clear empties the files in the order of c.files. A file without records goes first, because its older header
		// may still be on disk, and the records of that generation must not outlive a FORGET in the other file.
		at := 0
		c.Damage = append(c.Damage, f.Walk(durable, func(r Record) {
			at = len(c.files)
			c.add(r)
		})...)
		c.files = slices.Insert(c.files, at, f)
	}
	return c, nil
}

// readEnds reads the ENDS file, which records how far each journal file was flushed. A missing file gives a nil table,
// which is empty.
func readEnds(fsys vfs.FS) (*ends.Table, error) {
	f, err := fsys.Open(ends.Name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	t, err := ends.Read(f)
	return t, errors.Join(err, f.Close())
}

func readNamed(fsys vfs.FS, name string) (_ *File, err error) {
	f, err := fsys.Open(name)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	return ReadFile(name, f, size)
}

// add applies one record. A DATA record is kept for its segment, in place of earlier ones that reach beyond its
// position. A FORGET record drops all that is kept for a directory.
func (c *Contents) add(r Record) {
	switch {
	case r.Kind == KindForget:
		delete(c.byPath, path.Clean(r.Path))
	case r.Kind == KindData && r.Path != "":
		dir, name := path.Dir(r.Path), path.Base(r.Path)
		if c.byPath[dir] == nil {
			c.byPath[dir] = map[string][]extent{}
		}
		list := c.byPath[dir][name]
		// Earlier records reach beyond this position only if the log was truncated and its FORGET record is damaged.
		for len(list) > 0 && list[len(list)-1].end() > r.Pos {
			list = list[:len(list)-1]
		}
		c.byPath[dir][name] = append(list, extent{r.Pos, r.Bytes})
	}
}

func (c *Contents) extents(name string) []extent { return c.byPath[path.Dir(name)][path.Base(name)] }

// Last returns the bytes of the last record of a segment, which are whole frames; nil = it has none.
func (c *Contents) Last(name string) []byte {
	if list := c.extents(name); len(list) > 0 {
		return list[len(list)-1].bytes
	}
	return nil
}

// Segments lists the paths of the segments that have records, sorted.
func (c *Contents) Segments() (list []string) {
	for dir, names := range c.byPath {
		for name := range names {
			list = append(list, path.Join(dir, name))
		}
	}
	slices.Sort(list)
	return list
}

// Bytes is the number of segment bytes in the records.
func (c *Contents) Bytes() (n int64) {
	for _, names := range c.byPath {
		for _, list := range names {
			for _, e := range list {
				n += int64(len(e.bytes))
			}
		}
	}
	return n
}

// Replay writes the records into their segments and flushes those. It never creates a segment: one that is
// missing was removed, archived or replaced. Calling it again changes nothing.
func (c *Contents) Replay(fsys vfs.FS) error {
	for _, name := range c.Segments() {
		if err := replay(fsys, name, c.extents(name)); err != nil {
			return fmt.Errorf("replay the journal: %w", err)
		}
	}
	return nil
}

// replay writes the extents into one segment and flushes it. Adjacent extents share one write. A segment that no longer
// exists is skipped.
func replay(fsys vfs.FS, name string, list []extent) (err error) {
	f, err := fsys.OpenWrite(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	for len(list) > 0 {
		bufs := [][]byte{list[0].bytes}
		for n := 1; n < len(list) && list[n].pos == list[n-1].end(); n++ {
			bufs = append(bufs, list[n].bytes)
		}
		if _, err := f.WritevAt(bufs, list[0].pos); err != nil {
			return err
		}
		list = list[len(bufs):]
	}
	return f.Sync()
}

// Clear durably empties the files after Replay, and c with them. It needs no free space.
func (c *Contents) Clear(fsys vfs.FS) error {
	var g Generation
	for _, old := range c.files {
		g = max(g, old.generation)
	}
	for _, old := range c.files {
		f, err := fsys.OpenWrite(old.name)
		if err != nil {
			return err
		}
		if err = f.Sync(); err == nil { // the header that was read may be only in the page cache
			g++
			_, err = restart(f, g)
		}
		if err = errors.Join(err, f.Close()); err != nil {
			return fmt.Errorf("empty the journal: %w", err)
		}
	}
	*c = Contents{}
	return nil
}
