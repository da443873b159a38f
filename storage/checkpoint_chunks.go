package storage

import (
	"errors"
	"fmt"
	"path"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// SaveChunk stores a part of the state that several checkpoints can share. Its ID is the xxhash64 of data. The next
// checkpoint removes it, unless SaveChunkedCheckpoint is given that ID.
//
// Bounds: data has about 1 MiB at most.
func (l *Log) SaveChunk(data []byte) error {
	l.checkpointMu.Lock()
	defer l.checkpointMu.Unlock()
	if l.shut.Load() {
		return ErrClosed
	}
	return checkpointfile.WriteChunk(l.fs, data)
}

// SaveChunkedCheckpoint stores body, which may refer to chunks, as the state that the control records up to index
// produce. A body of several times chunkBytes is stored in chunks too, of which only the new ones are written. The
// previous checkpoint is also kept. Appends do not wait for it.
//
// Durability: the log and the checkpoint are durable when it returns nil, so a checkpoint never covers frames that a
// power loss can remove. A Replica refuses an index that is not committed.
func (l *Log) SaveChunkedCheckpoint(index uint64, body []byte, chunks []uint64, chunkBytes int) error {
	leading, rest := checkpointfile.Split(body, chunkBytes)
	file := checkpointfile.File{Referenced: chunks, Rest: rest}
	for _, data := range leading {
		if err := l.SaveChunk(data); err != nil {
			return err
		}
		file.Leading = append(file.Leading, checkpointfile.IDOf(data))
	}
	return l.saveCheckpoint(index, &file)
}

// ChunkLoader returns a function that reads a chunk. The content is valid until its next call. If the first copy of a
// chunk is lost, it is restored from the second.
func (l *Log) ChunkLoader() func(id uint64) ([]byte, error) {
	r := checkpointfile.ChunkReader{Log: l.fs}
	return func(id uint64) ([]byte, error) {
		if data, err := r.ReadCopy(checkpointfile.ChunkNames(id)[0]); err == nil {
			return data, nil
		}
		data, err := r.Read(id)
		if state, _ := l.State(); err == nil && state == protocol.PartitionOK {
			l.store.noteError(l.SaveChunk(data))
		}
		return data, err
	}
}

// incompleteChunks returns the given chunks for which a file is missing in the log's directory. A chunk is a part of a
// checkpoint's state, and is stored in two copies. The content is not verified.
func (l *Log) incompleteChunks(ids []checkpointfile.ChunkID) (incomplete []checkpointfile.ChunkID, err error) {
	files, err := l.fs.ReadDir(".")
	if err != nil {
		return nil, err
	}
	copies := map[checkpointfile.ChunkID]int{}
	for _, f := range files {
		if id, ok := checkpointfile.ParseChunkName(f.Name); ok {
			copies[id]++
		}
	}
	for _, id := range ids {
		if copies[id] < len(checkpointfile.ChunkNames(id)) {
			incomplete = append(incomplete, id)
		}
	}
	return incomplete, nil
}

// secureChunks makes both copies of each chunk durable, before a checkpoint depends on them. checkpointMu is held.
//
// Errors: checkpointfile.ErrChunkLost; those of the disk.
func (l *Log) secureChunks(ids []checkpointfile.ChunkID) error {
	if len(ids) == 0 {
		return nil
	}
	incomplete, err := l.incompleteChunks(ids)
	if err != nil {
		return err
	}
	r := checkpointfile.ChunkReader{Log: l.fs}
	for _, id := range incomplete {
		data, err := r.Read(id)
		if err != nil {
			return err
		}
		if err := checkpointfile.WriteChunk(l.fs, data); err != nil {
			return err
		}
	}
	return l.fs.SyncDir(".")
}

// pruneChunks removes the chunks among files that none of the checkpoints needs, and a chunk that was left half
// written. It reads the checkpoints only if there is a chunk. checkpointMu is held.
func (l *Log) pruneChunks(files []vfs.Entry, checkpoints []uint64) error {
	var needed map[checkpointfile.ChunkID]bool
	for _, f := range files {
		id, isChunk := checkpointfile.ParseChunkName(f.Name)
		if isChunk && needed == nil {
			var err error
			if needed, err = l.neededChunks(checkpoints); err != nil {
				return err
			}
		}
		if isChunk && !needed[id] || f.Name == checkpointfile.PartialChunk {
			if err := l.fs.Remove(f.Name); err != nil {
				return err
			}
		}
	}
	return nil
}

// neededChunks returns the chunks of these checkpoints, and of one that a replica has copied but not installed.
func (l *Log) neededChunks(checkpoints []uint64) (map[checkpointfile.ChunkID]bool, error) {
	needed := map[checkpointfile.ChunkID]bool{}
	var err error
	for _, index := range checkpoints {
		err = errors.Join(err, checkpointfile.Needed(l.fs, checkpointfile.Name(index), needed))
	}
	if l.replica != nil && l.replica.incoming.Load() != 0 {
		err = errors.Join(err, checkpointfile.Needed(l.fs, path.Join(incomingDir, checkpointfile.Name(l.replica.incoming.Load())), needed))
	}
	return needed, err
}

// fetchChunks copies the chunks of another replica's checkpoint that this one lacks, and returns the checkpoint's
// state. They go straight into the log's directory, where an interrupted copy finds them again.
func (r *Replica) fetchChunks(ask func([]byte) ([]byte, error), file *checkpointfile.File) (body []byte, err error) {
	l := r.log
	if len(file.Chunks()) == 0 {
		return file.Rest, nil
	}
	wanted, err := l.incompleteChunks(file.Referenced)
	if err != nil {
		return nil, err
	}
	reader := checkpointfile.ChunkReader{Log: l.fs}
	// Leading chunks are the start of the state that is returned, so they must be readable. Referenced ones only have
	// to exist.
	for _, id := range file.Leading {
		if _, err := reader.Read(id); err != nil {
			wanted = append(wanted, id)
		}
	}
	for _, id := range wanted {
		data, err := ask(fileRequest(requestChunk, id, 0))
		if err != nil {
			return nil, err
		}
		if checkpointfile.IDOf(data) != id {
			return nil, fmt.Errorf("storage: %s: the copy of chunk %016x has another hash", l.dir, id)
		}
		if !r.hasRoom(requestCheckpoint, 2*int64(len(data))) { // a chunk is stored in two copies
			return nil, l.noSpace()
		}
		if err := l.SaveChunk(data); err != nil {
			return nil, err
		}
	}
	l.checkpointMu.Lock()
	defer l.checkpointMu.Unlock()
	if err := l.secureChunks(file.Chunks()); err != nil {
		return nil, err
	}
	return file.State(&reader)
}
