// Package checkpointfile names, reads and writes the files of a checkpoint.
//
// A checkpoint is a sealed file that begins with its log's directory, so that no other log loads it. Large state is in
// chunks: immutable files beside it, which consecutive checkpoints share.
//
//	millrace state 3 <bytes of body> <xxhash64 of body>\n
//	topics/orders.00c5…/0\n
//	count u32 | count × ( ID u64 )    chunks that the caller's state refers to
//	count u32 | count × ( ID u64 )    chunks that hold the start of the caller's state
//	the rest of the caller's state
//
// A checkpoint without chunks is written in format 2, which lacks the two lists. Format 1 also lacks the directory.
package checkpointfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const (
	kind = "state"

	versionNamed   = 2
	versionChunked = 3

	// anyDir is the directory of a caller that does not know where the log belongs.
	anyDir = "."
)

// File is the content of a checkpoint's own file.
type File struct {
	Referenced []ChunkID // chunks that the state refers to
	Leading    []ChunkID // chunks whose content, in this order, is the start of the state
	Rest       []byte    // of the state
}

// Chunks returns each chunk that the checkpoint needs, once.
func (f *File) Chunks() []ChunkID {
	all := slices.Concat(f.Referenced, f.Leading)
	slices.Sort(all)
	return slices.Compact(all)
}

// Write stores f as the checkpoint name of the log in dir. Its chunks must be durable already.
//
// Durability, bounds and errors: as sealed.Write.
func (f *File) Write(log vfs.FS, dir, name string) error {
	head := []byte(dir + "\n")
	if len(f.Referenced)+len(f.Leading) == 0 {
		return sealed.Write(log, name, kind, versionNamed, head, f.Rest)
	}
	head = appendIDs(appendIDs(head, f.Referenced), f.Leading)
	return sealed.Write(log, name, kind, versionChunked, head, f.Rest)
}

func appendIDs(dst []byte, ids []ChunkID) []byte {
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(ids)))
	for _, id := range ids {
		dst = binary.BigEndian.AppendUint64(dst, id)
	}
	return dst
}

// cutIDs decodes a list that appendIDs wrote at the start of b, and returns the bytes after it. ok is false if b is too
// short for the list.
func cutIDs(b []byte) (ids []ChunkID, rest []byte, ok bool) {
	if len(b) < 4 {
		return nil, nil, false
	}
	count, b := binary.BigEndian.Uint32(b), b[4:]
	if uint64(count) > uint64(len(b)/8) {
		return nil, nil, false
	}
	for range count {
		ids = append(ids, binary.BigEndian.Uint64(b))
		b = b[8:]
	}
	return ids, b, true
}

// Decode parses all, the bytes of the checkpoint name, and checks that it belongs to the log in dir. A caller that
// inspects part of a data directory may know only the end of that path.
//
// Ownership: Rest aliases all. Errors: *sealed.Error for damage, the checkpoint of another log, or sealed.ErrNewer.
func Decode(dir, name string, all []byte) (File, error) {
	body, version, err := sealed.Decode(name, all, kind, versionChunked)
	if err != nil || version < versionNamed { // the oldest format does not name its log
		return File{Rest: body}, err
	}
	owner, body, _ := bytes.Cut(body, []byte{'\n'})
	if string(owner) != dir && dir != anyDir && !strings.HasSuffix(string(owner), "/"+dir) {
		return File{}, &sealed.Error{Path: name, Err: fmt.Errorf("is a checkpoint of %q, want %q", owner, dir)}
	}
	if version < versionChunked {
		return File{Rest: body}, nil
	}
	referenced, body, referencedOK := cutIDs(body)
	leading, body, leadingOK := cutIDs(body)
	if !referencedOK || !leadingOK {
		return File{}, &sealed.Error{Path: name, Err: errors.New("its list of chunks is cut short")}
	}
	return File{Referenced: referenced, Leading: leading, Rest: body}, nil
}

// Read is Decode of a file in a log's directory. It reads no chunk.
//
// Errors: those of Decode; fs.ErrNotExist; those of the disk.
func Read(log vfs.FS, dir, name string) (File, error) {
	all, err := sealed.ReadFile(log, name)
	if err != nil {
		return File{}, err
	}
	return Decode(dir, name, all)
}

// State returns the caller's state: the content of the leading chunks, and the rest.
//
// Errors: those of ChunkReader.Read.
func (f *File) State(r *ChunkReader) ([]byte, error) {
	if len(f.Leading) == 0 {
		return f.Rest, nil
	}
	size := len(f.Rest)
	for _, id := range f.Leading { // measure first: growing the slice step by step would need several times the state's memory
		data, err := r.Read(id)
		if err != nil {
			return nil, err
		}
		size += len(data)
	}
	state := make([]byte, 0, size)
	for _, id := range f.Leading {
		data, err := r.Read(id)
		if err != nil {
			return nil, err
		}
		state = append(state, data...)
	}
	return append(state, f.Rest...), nil
}

// Load returns the state of a checkpoint, after checking that all of its chunks are readable.
//
// Errors: those of Read. A lost chunk is damage of the checkpoint.
func Load(log vfs.FS, dir, name string) ([]byte, error) {
	f, err := Read(log, dir, name)
	if err != nil {
		return nil, err
	}
	r := ChunkReader{Log: log}
	state, err := f.State(&r)
	for i := 0; err == nil && i < len(f.Referenced); i++ {
		_, err = r.Read(f.Referenced[i])
	}
	if errors.Is(err, ErrChunkLost) || errors.Is(err, sealed.ErrNewer) {
		if _, gone := log.Stat(name); gone != nil { // a running log has removed the checkpoint, and then its chunks
			return nil, gone
		}
		return nil, &sealed.Error{Path: name, Err: err}
	}
	if err != nil {
		return nil, err
	}
	return state, nil
}

// ChunksOf returns the chunks that the checkpoint in an open file needs. A damaged checkpoint needs none. Of a
// checkpoint without chunks, which may be large, it reads only the start.
func ChunksOf(file vfs.File) ([]ChunkID, error) {
	size, err := file.Size()
	if err != nil {
		return nil, err
	}
	content := io.NewSectionReader(file, 0, size)
	all := make([]byte, min(size, int64(len(chunkedStart))))
	if _, err := io.ReadFull(content, all); err != nil || string(all) != chunkedStart {
		return nil, err
	}
	rest, err := io.ReadAll(content)
	if err != nil {
		return nil, err
	}
	f, damage := Decode(anyDir, "", append(all, rest...))
	if damage != nil {
		return nil, nil
	}
	return f.Chunks(), nil
}

var chunkedStart = fmt.Sprintf("millrace %s %d ", kind, versionChunked)

// Needed adds to set the chunks that the checkpoint with that name needs, so that they are not pruned. A missing
// checkpoint needs none.
func Needed(log vfs.FS, name string, set map[ChunkID]bool) error {
	file, err := log.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	ids, err := ChunksOf(file)
	for _, id := range ids {
		set[id] = true
	}
	return errors.Join(err, file.Close())
}
