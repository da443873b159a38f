package checkpoint

import (
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/storage/checkpointfile"
)

// Message IDs, delayed messages and recurring schedules can be too many to encode at once, and few of them change between
// two checkpoints. They are therefore saved as a sequence of chunks, each with the changes since the one before. A
// checkpoint lists the chunks, and holds the changes that do not fill another one.
//
//	lock ─ cut a chunk ─ unlock ─ write it ─┬─▶ lock ─ encode the rest ─ unlock ─ write the checkpoint
//	▲───────────────────────────────────────┘

// Chunked is a part of the state that is saved in chunks.
type Chunked interface {
	Chunks() []ChunkID
	ForgetChunks() // the next checkpoint writes everything again
}

// referencedChunks lists the chunks that the body of a checkpoint refers to.
func referencedChunks(st Locked) (list []ChunkID) {
	for _, part := range st.Chunked() {
		list = append(list, part.Chunks()...)
	}
	return list
}

// chunkBuffers keeps the garbage of a large checkpoint from growing the heap.
var chunkBuffers = sync.Pool{New: func() any { return new([]byte) }}

// chunkBytes is the size of a full chunk.
func (s *Saver) chunkBytes() int {
	return int(min(s.log.Node.Scaled(checkpointfile.ChunkBytes), checkpointfile.ChunkBytes))
}

// cutChunk encodes one more chunk into s.unwritten, and reports false if too little has changed for that. saving is held.
func (s *Saver) cutChunk(st Locked) bool {
	size := s.chunkBytes()
	buf := chunkBuffers.Get().(*[]byte)
	cut := st.CutChunk(buf, size)
	if cut {
		s.unwritten = append(s.unwritten, buf)
	} else {
		chunkBuffers.Put(buf)
	}
	return cut
}

// writeChunks stores the chunks that were cut. Those that it cannot store wait for the next call. saving is held.
func (s *Saver) writeChunks() error {
	for len(s.unwritten) > 0 {
		buf := s.unwritten[0]
		if err := s.log.ChangeFiles(func() (bool, error) { return false, s.log.Storage.SaveChunk(*buf) }); err != nil {
			return err
		}
		s.unwritten = slices.Delete(s.unwritten, 0, 1)
		chunkBuffers.Put(buf)
	}
	return nil
}

// lockForCheckpoint returns the locked state, ready to be encoded. Encoding all of a large state would hold the lock
// for too long, so it first saves the large parts as chunk files, and releases the lock while it writes each. After an
// error the lock is not held. The caller holds s.saving.
func (s *Saver) lockForCheckpoint() (Locked, error) {
	if err := s.writeChunks(); err != nil {
		return nil, err
	}
	s.host.ExpireIDs() // so that they are not saved
	st := s.host.Lock()
	stateBytes := st.DropStaleChunks()
	// If the state changes faster than the disk takes chunks, the steps run out and the last one cuts all that is left.
	for steps := 2*stateBytes/int64(s.chunkBytes()) + 2; st.Broken() == nil && s.cutChunk(st); steps-- {
		if steps <= 0 {
			continue
		}
		st.Unlock()
		if err := s.writeChunks(); err != nil {
			return nil, err
		}
		st = s.host.Lock()
	}
	return st, nil
}
