package sealed

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// growingDigits is the width of the size in the header of a Growing file, which has leading zeros. The header can
// therefore be rewritten in place, and readers know that an unfinished append may follow the body.
const growingDigits = 12

// Growing is a sealed file whose body can be extended at the cost of the added bytes. It holds no open file.
//
// Ownership: not safe for concurrent use.
type Growing struct {
	fsys       vfs.FS
	name, kind string
	version    int
	size       int // of the body
	sum        xxhash.Digest
}

// WriteGrowing is Write for a file that is extended later.
func WriteGrowing(fsys vfs.FS, name, kind string, version int, body []byte) (*Growing, error) {
	g := &Growing{fsys: fsys, name: name, kind: kind, version: version, size: len(body)}
	g.sum.Reset()
	g.sum.Write(body) // never fails
	if err := replace(fsys, name, g.head(), g.head(), body); err != nil {
		return nil, err
	}
	return g, nil
}

// head returns the header line for the present body. The size has a fixed width, so that a later header can overwrite
// this one in place.
func (g *Growing) head() []byte {
	return fmt.Appendf(nil, "millrace %s %d %0*d %016x\n", g.kind, g.version, growingDigits, g.size, g.sum.Sum64())
}

// Append extends the body. The new bytes are flushed before the header covers them, so a reader can tell an unfinished
// append from damage. The two copies of the header change with a flush between them, so a power cut tears at most one.
//
// Durability: as for Write. After an error, g must not be used again.
func (g *Growing) Append(more []byte) error {
	end := 2*len(g.head()) + g.size
	if end+len(more) > maxBytes {
		return tooLarge(g.name, end+len(more))
	}
	f, err := g.fsys.OpenWrite(g.name)
	if err != nil {
		return err
	}
	g.size += len(more)
	g.sum.Write(more) // never fails
	err = writeDurably(f, more, end)
	if err == nil {
		err = writeDurably(f, g.head(), 0)
	}
	if err == nil {
		_, err = f.WriteAt(g.head(), int64(len(g.head()))) // the next append flushes it before it changes the first copy
	}
	return errors.Join(err, f.Close())
}

func writeDurably(f vfs.File, b []byte, pos int) error {
	if _, err := f.WriteAt(b, int64(pos)); err != nil {
		return err
	}
	return f.Sync()
}

// growingBody returns the body of a Growing file, according to the first of its two headers whose size and checksum
// match. The other header may be torn by a crash, and an unfinished append may follow the body. first is the first
// header line, and rest is everything after it.
func growingBody(first, rest []byte) (body []byte, intact bool) {
	second, rest, _ := bytes.Cut(rest, []byte{'\n'})
	for _, head := range [][]byte{first, second} {
		f := bytes.Fields(head)
		if len(f) != 5 {
			continue
		}
		size, err := strconv.ParseUint(string(f[3]), 10, 64)
		if err == nil && size <= uint64(len(rest)) && string(f[4]) == fmt.Sprintf("%016x", xxhash.Sum64(rest[:size])) {
			return rest[:size], true
		}
	}
	return nil, false
}
