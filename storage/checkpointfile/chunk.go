package checkpointfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A chunk is a sealed file that is named after the hash of its content. A log keeps two checkpoints so that one damaged
// file loses nothing. They share their chunks, so each chunk is stored twice: <ID>-a.chunk and <ID>-b.chunk.
const (
	chunkKind    = "chunk"
	chunkVersion = 1

	// ChunkSuffix ends the names of chunks.
	ChunkSuffix = ".chunk"
	// PartialChunk is the name of a chunk while it is being written.
	PartialChunk = "chunk.tmp"

	// ChunkBytes is the size at which a writer ends a chunk. The record that crosses it may still be included.
	ChunkBytes = 1 << 20
	// maxChunkFile is the size above which a file is not a chunk.
	maxChunkFile = 2 * ChunkBytes
)

// ErrChunkLost means that both copies of a chunk are missing or damaged.
var ErrChunkLost = errors.New("a chunk of the checkpoint is lost")

// ChunkID identifies a chunk. It is an alias, because package storage exports methods that take it.
type ChunkID = uint64

// IDOf returns the ID of the chunk with this content.
func IDOf(data []byte) ChunkID { return xxhash.Sum64(data) }

// ChunkNames returns the names of the copies of a chunk.
func ChunkNames(id ChunkID) [2]string {
	stem := fmt.Sprintf("%016x", id)
	return [2]string{stem + "-a" + ChunkSuffix, stem + "-b" + ChunkSuffix}
}

// ParseChunkName returns the chunk of which a file is a copy.
func ParseChunkName(name string) (id ChunkID, ok bool) {
	if !strings.HasSuffix(name, ChunkSuffix) {
		return 0, false
	}
	stem, _, _ := strings.Cut(name, "-")
	id, err := strconv.ParseUint(stem, 16, 64)
	names := ChunkNames(id)
	return id, err == nil && slices.Contains(names[:], name)
}

// DecodeChunk returns the content of all, the bytes of the file name, which is a copy of a chunk.
//
// Ownership: the content aliases all. Errors: *sealed.Error.
func DecodeChunk(name string, all []byte) ([]byte, error) {
	data, _, err := sealed.Decode(name, all, chunkKind, chunkVersion)
	if err != nil {
		return nil, err
	}
	if id, _ := ParseChunkName(name); id != IDOf(data) {
		return nil, &sealed.Error{Path: name, Err: errors.New("holds another chunk")}
	}
	return data, nil
}

// ChunkReader reads the chunks in a log's directory. What it returns is valid until its next call.
type ChunkReader struct {
	Log vfs.FS

	buf []byte
}

// Read returns the content of a chunk, from the first copy that is intact.
//
// Errors: ErrChunkLost; sealed.ErrNewer; those of the disk.
func (r *ChunkReader) Read(id ChunkID) ([]byte, error) {
	names := ChunkNames(id)
	data, first := r.ReadCopy(names[0])
	if first == nil {
		return data, nil
	}
	data, second := r.ReadCopy(names[1])
	switch {
	case second == nil:
		return data, nil
	case !isLoss(first): // an error such as a failed read does not prove that the chunk is lost
		return nil, first
	case !isLoss(second):
		return nil, second
	}
	return nil, fmt.Errorf("%w: %v; %v", ErrChunkLost, first, second) // not wrapped: the checkpoint itself exists
}

// isLoss reports whether an error of ReadCopy means that the copy is missing or damaged.
func isLoss(err error) bool {
	_, damaged := errors.AsType[*sealed.Error](err)
	return errors.Is(err, fs.ErrNotExist) || damaged && !errors.Is(err, sealed.ErrNewer)
}

// ReadCopy returns the content of one copy of a chunk.
//
// Errors: fs.ErrNotExist; *sealed.Error; those of the disk.
func (r *ChunkReader) ReadCopy(name string) ([]byte, error) {
	file, err := r.Log.Open(name)
	if err != nil {
		return nil, err
	}
	size, err := file.Size()
	if err == nil && size > maxChunkFile {
		err = &sealed.Error{Path: name, Err: fmt.Errorf("%d bytes, at most %d", size, maxChunkFile)}
	}
	if err == nil {
		r.buf = slices.Grow(r.buf[:0], int(size))[:size]
		_, err = io.ReadFull(io.NewSectionReader(file, 0, size), r.buf)
	}
	if err := errors.Join(err, file.Close()); err != nil {
		return nil, err
	}
	return DecodeChunk(name, r.buf)
}

// WriteChunk stores the copies of a chunk that are missing or damaged. Only one call may run for a log at a time.
//
// Durability: the chunk is durable after the next SyncDir. Before that, a copy is complete or absent.
func WriteChunk(log vfs.FS, data []byte) error {
	r := ChunkReader{Log: log}
	for _, name := range ChunkNames(IDOf(data)) {
		stored, err := r.ReadCopy(name)
		if err == nil && bytes.Equal(stored, data) {
			continue
		}
		// The file has other content with the same hash. It must not be replaced, because an older checkpoint needs it.
		if err == nil {
			return fmt.Errorf("%s: another chunk has the same hash", name)
		}
		if !isLoss(err) {
			return err
		}
		// A crash may have left the temporary file.
		if err := log.Remove(PartialChunk); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := sealed.WriteFile(log, PartialChunk, chunkHead(data), data); err != nil {
			return err
		}
		if err := log.Rename(PartialChunk, name); err != nil {
			return err
		}
	}
	return nil
}

// chunkHead returns the header line of a chunk's sealed file. It is built here because sealed.Encode would copy the
// content.
func chunkHead(data []byte) []byte {
	return fmt.Appendf(nil, "millrace %s %d %d %016x\n", chunkKind, chunkVersion, len(data), IDOf(data))
}
