package ids

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/ids/idstate"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
)

// The table of message IDs can be too large to save at once. Checkpoints therefore keep its older part in separate
// files, called chunks, which later checkpoints reuse until their IDs have expired.

// idChunk is a saved chunk of message IDs. Its time is that of the steady clock.
type idChunk struct {
	idstate.Chunk
	id checkpoint.ChunkID
}

// CutChunk encodes about size bytes of unsaved IDs into buf, as the next chunk file of a checkpoint, and from then on
// treats them as saved. It reports false if there are too few to be worth a file; those go into the checkpoint itself.
func (m *Window) CutChunk(buf *[]byte, size int) bool {
	if m.Table.UnsavedBytes() <= checkpoint.LeastChunk(size) {
		return false
	}
	var c idChunk
	*buf, c.Chunk = m.Table.CutChunk((*buf)[:0], size)
	c.id = checkpointfile.IDOf(*buf)
	m.chunks = append(m.chunks, c)
	return true
}

// dropExpiredChunks forgets the oldest chunks whose IDs have all expired, so that the next checkpoint no longer refers
// to them. IDs expire in the order in which they were saved, so the number expired is the chunks' entries minus those
// that the table still has. It returns how many entries of the first remaining chunk have expired, which a restore
// skips.
func (m *Window) dropExpiredChunks() (expired int) {
	expired = -m.Table.Saved()
	for _, c := range m.chunks {
		expired += c.Entries
	}
	for len(m.chunks) > 0 && m.chunks[0].Entries <= expired {
		expired -= m.chunks[0].Entries
		m.chunks = m.chunks[1:]
	}
	return expired
}

// SaveChunked appends the checkpoint section of a table that has chunks. Its times are those of the wall clock.
//
//	expired u32 | count u32 | count × ( ID u64 | entries u32 | time i64 ) | time i64 | the rest, as a chunk
func (m *Window) SaveChunked(dst []byte) []byte {
	if len(m.chunks) == 0 {
		return dst
	}
	be, shift := binary.BigEndian, m.wallShift()
	dst = be.AppendUint32(dst, uint32(m.dropExpiredChunks()))
	dst = be.AppendUint32(dst, uint32(len(m.chunks)))
	for _, c := range m.chunks {
		dst = be.AppendUint64(dst, c.id)
		dst = be.AppendUint32(dst, uint32(c.Entries))
		dst = be.AppendUint64(dst, uint64(c.Time+shift))
	}
	timeAt := len(dst)
	dst, rest := m.Table.AppendRest(be.AppendUint64(dst, 0))
	be.PutUint64(dst[timeAt:], uint64(rest.Time+shift))
	return dst
}

// RestoreChunked rebuilds the table of IDs from the checkpoint section that SaveChunked wrote: first from the listed
// chunk files, and then from the newer IDs in the section itself. It remembers the chunks, so that the next checkpoint
// can reuse them. Once the partition is open it does nothing, because a rebuild of the queues leaves this table valid.
func (m *Window) RestoreChunked(b []byte, load checkpoint.ChunkLoader) error {
	if m.restored {
		return nil
	}
	r := checkpoint.Reader{Rest: b}
	loader := idstate.Loader{Table: &m.Table, Skip: int(r.U32()), Recall: m.steadyTimes()}
	for range r.Count(8 + 4 + 8) {
		c := idChunk{id: r.U64()}
		c.Entries = int(r.U32())
		stored := int64(r.U64())
		if err := load.Read(c.id, func(data []byte) error { return loader.Load(data, stored, true) }); err != nil {
			return err
		}
		c.Time, _ = loader.Recall(stored)
		m.chunks = append(m.chunks, c)
	}
	stored := int64(r.U64())
	if r.Bad {
		return checkpoint.ErrFormat
	}
	return loader.Load(r.Rest, stored, false)
}

// Chunks lists the chunks that the next checkpoint refers to.
func (m *Window) Chunks() (list []checkpoint.ChunkID) {
	for _, c := range m.chunks {
		list = append(list, c.id)
	}
	return list
}

// ForgetChunks stops using the chunk files of earlier checkpoints, as after one was lost, so that the next checkpoint
// writes all IDs again.
func (m *Window) ForgetChunks() {
	m.Table.ForgetChunks()
	m.chunks = nil
}
