package checkpoint

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/storage/checkpointfile"
)

// ChunkID is the hash of a chunk's content.
type ChunkID = checkpointfile.ChunkID

// ChunkLoader returns the content of a chunk, which is valid until its next call.
type ChunkLoader func(ChunkID) ([]byte, error)

// ErrChunkUnread marks a failure to read a chunk, which says nothing against the checkpoint's format.
var ErrChunkUnread = errors.New("cannot read a chunk of the checkpoint")

// Read passes the content of a chunk to use. A nil loader, which checks a checkpoint without its chunks, skips it.
func (load ChunkLoader) Read(id ChunkID, use func([]byte) error) error {
	if load == nil {
		return nil
	}
	data, err := load(id)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrChunkUnread, err)
	}
	return use(data)
}

// LeastChunk returns how many bytes of changes justify a chunk file of their own, given the size of a full chunk.
// Smaller amounts go into the body of the checkpoint, so that there are not many tiny files.
func LeastChunk(size int) int { return size / 4 }
