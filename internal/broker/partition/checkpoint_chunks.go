package partition

import (
	"errors"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/idtable"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/internal/broker/partition/delays"
	"github.com/millrace-mq/millrace/internal/format/checkpointfile"
)

// Message IDs, delayed messages and recurring schedules can be too many to encode at once, and few of them change between
// two checkpoints. They are therefore saved as a sequence of chunks, each with the changes since the one before. A
// checkpoint lists the chunks, and holds the changes that do not fill another one.
//
//	lock ─ cut a chunk ─ unlock ─ write it ─┬─▶ lock ─ encode the rest ─ unlock ─ write the checkpoint
//	▲───────────────────────────────────────┘

// loaderOfChunks returns the loader for the checkpoint that is being restored.
func (p *Partition) loaderOfChunks() checkpoint.ChunkLoader {
	if p.log == nil {
		return p.scratchChunks
	}
	return p.log.ChunkLoader()
}

// chunkBuffers keeps the garbage of a large checkpoint from growing the heap.
var chunkBuffers = sync.Pool{New: func() any { return new([]byte) }}

// chunkBytes is the size of a full chunk.
func (rt *Runtime) chunkBytes() int {
	return int(min(rt.Scaled(checkpointfile.ChunkBytes), checkpointfile.ChunkBytes))
}

// usesChunks reports whether checkpoints may have chunks. state.mu is held.
func (p *Partition) usesChunks() bool {
	hasChunks := len(p.state.ids.Chunks()) > 0 || len(p.state.delays.Chunks()) > 0 || len(p.state.cron.Chunks()) > 0
	return hasChunks || p.served.Allows(meta.LevelChunks)
}

// referencedChunks lists the chunks that the body of a checkpoint refers to. state.mu is held.
func (p *Partition) referencedChunks() []checkpoint.ChunkID {
	return slices.Concat(p.state.delays.Chunks(), p.state.cron.Chunks(), p.state.ids.Chunks())
}

// forgetChunks makes the next checkpoint write all state again. state.mu is held.
func (p *Partition) forgetChunks() {
	p.state.ids.ForgetChunks()
	p.state.delays.ForgetChunks()
	p.state.cron.ForgetChunks()
}

// cutChunk encodes one more chunk into p.unwritten, and reports false if too little has changed for that. saving and
// state.mu are held.
func (p *Partition) cutChunk() bool {
	size := p.rt.chunkBytes()
	buf := chunkBuffers.Get().(*[]byte)
	cut := p.state.ids.CutChunk(buf, size) || p.state.delays.CutChunk(buf, size) || p.state.cron.CutChunk(buf, size)
	if cut {
		p.unwritten = append(p.unwritten, buf)
	} else {
		chunkBuffers.Put(buf)
	}
	return cut
}

// writeChunks stores the chunks that were cut. Those that it cannot store wait for the next call. saving is held.
func (p *Partition) writeChunks() error {
	for len(p.unwritten) > 0 {
		buf := p.unwritten[0]
		if err := p.served.ChangeFiles(func() (bool, error) { return false, p.log.SaveChunk(*buf) }); err != nil {
			return err
		}
		p.unwritten = slices.Delete(p.unwritten, 0, 1)
		chunkBuffers.Put(buf)
	}
	return nil
}

// lockForCheckpoint saves chunks, one at a time, until the rest of the state is small. It then returns with state.mu
// held, unless it fails. saving is held.
func (p *Partition) lockForCheckpoint() (*state, error) {
	if err := p.writeChunks(); err != nil {
		return nil, err
	}
	p.expireIDs() // so that they are not saved
	st := p.lockState()
	if !p.usesChunks() {
		return st, nil
	}
	st.delays.DropStaleChunks()
	st.cron.DropStaleChunks()
	// If the state changes faster than the disk takes chunks, the steps run out and the last one cuts all that is left.
	stateBytes := p.state.ids.Table.Bytes() + int64(st.delays.Len())*delays.TicketBytes + st.cron.Table.StoredBytes()
	for steps := 2*stateBytes/int64(p.rt.chunkBytes()) + 2; st.broken == nil && p.cutChunk(); steps-- {
		if steps <= 0 {
			continue
		}
		p.unlockState()
		if err := p.writeChunks(); err != nil {
			return nil, err
		}
		p.lockState()
	}
	return st, nil
}

// errTooLargeForRelease is why no checkpoint is saved while the data must stay readable for release 0.5.0.
var errTooLargeForRelease = errors.New("the state needs more than the 256 MiB that release 0.5.0 can read; " +
	"complete the upgrade of all nodes and remove upgrade.hold, or " + budget.ShortenIDWindow)

// maxUnchunked is the size of the largest body that release 0.5.0 reads, with room for the header of its file.
const maxUnchunked = 256<<20 - 1024

// fitsWithoutChunks spares the encoding of a checkpoint that its message IDs alone make too large. state.mu is held.
func (p *Partition) fitsWithoutChunks() bool {
	return p.state.ids.Table.Len()*idtable.SnapshotEntryBytes <= maxUnchunked
}
