package cron

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
)

// A topic can have too many schedules to save at once. Checkpoints therefore keep them in separate files, called
// chunks, which later checkpoints reuse.

// ForgetChunks stops using the chunk files of earlier checkpoints, so that the next checkpoint writes all schedules
// again.
func (c *State) ForgetChunks() {
	c.Table.ForgetChunks()
	c.chunks = nil
}

// DropStaleChunks begins anew if most of what is saved has been replaced or removed.
func (c *State) DropStaleChunks() {
	if c.Table.ChunksAreStale() {
		c.ForgetChunks()
	}
}

// CutChunk encodes about size bytes of unsaved schedules into buf, as the next chunk file of a checkpoint, and
// remembers its ID. It reports false if too little has changed to be worth a file; those changes go into the checkpoint
// itself.
func (c *State) CutChunk(buf *[]byte, size int) (cut bool) {
	*buf, cut = c.Table.CutChunk(*buf, checkpoint.LeastChunk(size), size)
	if cut {
		c.chunks = append(c.chunks, checkpointfile.IDOf(*buf))
	}
	return cut
}

// SaveChunked appends the checkpoint section of a table that has chunks.
//
//	accepted u64 | count u32 | count × ( ID u64 ) | the rest of the table
func (c *State) SaveChunked(dst []byte) []byte {
	if len(c.chunks) == 0 {
		return dst
	}
	dst = binary.BigEndian.AppendUint64(dst, c.accepted)
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(c.chunks)))
	for _, id := range c.chunks {
		dst = binary.BigEndian.AppendUint64(dst, id)
	}
	return c.Table.AppendRest(dst)
}

// RestoreChunked rebuilds the schedules from the checkpoint section that SaveChunked wrote: first from the listed chunk
// files, and then from the newer changes in the section itself. It remembers the chunks, so that the next checkpoint
// can reuse them.
func (c *State) RestoreChunked(b []byte, load checkpoint.ChunkLoader) error {
	r := checkpoint.Reader{Rest: b}
	loader := c.Table.NewLoader()
	c.accepted, c.chunks = r.U64(), nil
	for range r.Count(8) {
		id := r.U64()
		if err := load.Read(id, loader.LoadChunk); err != nil {
			return err
		}
		c.chunks = append(c.chunks, id)
	}
	if r.Bad {
		return checkpoint.ErrFormat
	}
	return loader.LoadRest(r.Rest)
}
