// Package sealed is the checksummed format of small files that are replaced atomically:
//
//	millrace <kind> <version> <bytes of body> <xxhash64 of body, 16 hex digits>\n
//	body
//
// A [Growing] file has its header twice, and is also extended in place.
package sealed

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strconv"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// ErrNewer means that a file was written by a later version. Nothing was changed.
var ErrNewer = errors.New("storage: written by a newer version")

// maxBytes limits the files that are read into memory, and therefore those that are written. A manifest of a million
// segments fits.
const maxBytes = 256 << 20 // bytes

// Error reports a sealed file that cannot be used.
type Error struct {
	Path string
	Err  error
}

// Error names the file.
func (e *Error) Error() string { return fmt.Sprintf("storage: %s: %v", e.Path, e.Err) }

// Unwrap returns the reason.
func (e *Error) Unwrap() error { return e.Err }

// Write replaces the sealed file name, with the concatenated parts as its body. The old file is kept as name.prev.
//
// Durability: the new content is durable when it returns nil. After an earlier crash, a reader finds the old or the
// new content under name, or the old content under name.prev. Bounds: as for ReadFile. Errors: *Error for a larger
// body, and nothing is changed; those of the disk.
func Write(fsys vfs.FS, name, kind string, version int, parts ...[]byte) error {
	return replace(fsys, name, append([][]byte{head(kind, version, parts...)}, parts...)...)
}

func tooLarge(name string, size int) error {
	return &Error{name, fmt.Errorf("%d bytes; the readable limit is %d", size, maxBytes)}
}

// replace atomically replaces a file with the concatenated parts, of which the first is the header. It writes and
// flushes a temporary file, renames the old file to name.prev, and renames the new one into place.
func replace(fsys vfs.FS, name string, parts ...[]byte) error {
	size := 0
	for _, b := range parts {
		size += len(b)
	}
	if size > maxBytes {
		return tooLarge(name, size)
	}
	tmp := name + ".tmp"
	if err := fsys.Remove(tmp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := WriteFile(fsys, tmp, parts...); err != nil {
		return err
	}
	if err := fsys.Rename(name, name+".prev"); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := fsys.Rename(tmp, name); err != nil {
		return err
	}
	return fsys.SyncDir(path.Dir(name))
}

// head returns the header line for the body that consists of parts.
func head(kind string, version int, parts ...[]byte) []byte {
	var sum xxhash.Digest
	sum.Reset()
	size := 0
	for _, b := range parts {
		size += len(b)
		sum.Write(b) // never fails
	}
	return fmt.Appendf(nil, "millrace %s %d %d %016x\n", kind, version, size, sum.Sum64())
}

// Encode returns the bytes of a sealed file.
func Encode(kind string, version int, body []byte) []byte {
	return append(head(kind, version, body), body...)
}

// WriteFile creates a file with the parts as its content. The content is durable, but the directory entry is not.
func WriteFile(fsys vfs.FS, name string, parts ...[]byte) error {
	f, err := fsys.Create(name)
	if err != nil {
		return err
	}
	_, err = f.WritevAt(parts, 0)
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// ReadEither reads the sealed file name, or name.prev where name is missing because a
// replacement was interrupted.
//
// Errors: fs.ErrNotExist when neither exists; *Error for damage, a foreign kind, or
// ErrNewer for a version above maxVersion.
func ReadEither(fsys vfs.FS, name, kind string, maxVersion int) (body []byte, version int, err error) {
	body, version, err = Read(fsys, name, kind, maxVersion)
	if errors.Is(err, fs.ErrNotExist) {
		return Read(fsys, name+".prev", kind, maxVersion)
	}
	return body, version, err
}

// EitherIsBelow reports whether the sealed file name, or name.prev, has a format below version. A missing or damaged
// file does not count. One that the disk fails to read does, because it may have any format.
func EitherIsBelow(fsys vfs.FS, name, kind string, version int) bool {
	isBelow := func(name string) bool {
		_, _, err := Read(fsys, name, kind, version-1)
		_, refused := errors.AsType[*Error](err)
		return !refused && !errors.Is(err, fs.ErrNotExist)
	}
	return isBelow(name) || isBelow(name+".prev")
}

// Read reads the sealed file name.
//
// Errors: those of ReadEither.
func Read(fsys vfs.FS, name, kind string, maxVersion int) ([]byte, int, error) {
	all, err := ReadFile(fsys, name)
	if err != nil {
		return nil, 0, err
	}
	return Decode(name, all, kind, maxVersion)
}

// Decode returns the body of all, the bytes of the sealed file name.
//
// Ownership: the body aliases all. Errors: those of ReadEither, except fs.ErrNotExist.
func Decode(name string, all []byte, kind string, maxVersion int) ([]byte, int, error) {
	head, body, ok := bytes.Cut(all, []byte{'\n'})
	f := bytes.Fields(head)
	bad := func(why string) ([]byte, int, error) {
		return nil, 0, &Error{name, errors.New(why)}
	}
	if !ok || len(f) != 5 || string(f[0]) != "millrace" {
		return bad("not a millrace file")
	}
	version, err := strconv.Atoi(string(f[2]))
	if err != nil || string(f[1]) != kind {
		return bad(fmt.Sprintf("is a %q file, want %q", f[1], kind))
	}
	if version > maxVersion {
		return nil, 0, &Error{name, fmt.Errorf("%w: format %d, this version supports %d", ErrNewer, version, maxVersion)}
	}
	if len(f[3]) == growingDigits { // a size of this width marks a Growing file, which has two headers
		if body, ok = growingBody(head, body); !ok {
			return bad("neither copy of the header has the size and checksum of the body")
		}
		return body, version, nil
	}
	if string(f[3]) != strconv.Itoa(len(body)) {
		return bad(fmt.Sprintf("body has %d bytes, header says %s", len(body), f[3]))
	}
	if sum := fmt.Sprintf("%016x", xxhash.Sum64(body)); string(f[4]) != sum {
		return bad(fmt.Sprintf("checksum %s, header says %s", sum, f[4]))
	}
	return body, version, nil
}

// ReadFile reads a file.
//
// Bounds: 256 MiB. Errors: *Error for a larger one.
func ReadFile(fsys vfs.FS, name string) ([]byte, error) {
	f, err := fsys.Open(name)
	if err != nil {
		return nil, err
	}
	size, err := f.Size()
	if err == nil && size > maxBytes {
		err = fmt.Errorf("%d bytes, at most %d", size, maxBytes)
	}
	if err != nil {
		return nil, errors.Join(&Error{name, err}, f.Close())
	}
	b := make([]byte, size)
	if n, err := f.ReadAt(b, 0); err != nil && !(errors.Is(err, io.EOF) && n == len(b)) {
		return nil, errors.Join(err, f.Close())
	}
	return b, f.Close()
}
