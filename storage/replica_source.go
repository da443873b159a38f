package storage

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A request between replicas is kind u8 | file u64 | position u64. file is a checkpoint's index, or the ID of a
// segment or a chunk.
const (
	requestListing byte = iota + 1 // file is how far the sender is compacted, and position its First; older releases send 0
	requestCheckpoint
	requestSegment
	requestArchive       // file is the first index to list
	requestArchived      // requestSegment for an archived segment
	requestArchivedCheck // has the source verify an archived segment
	requestChunk         // a whole chunk of a checkpoint

	requestSize = 17
	chunkBytes  = 1 << 20 // of a file, in one reply
)

// fileRequest encodes a request for another replica's Serve. The meaning of file and pos depends on kind; see the
// constants above.
func fileRequest(kind byte, file uint64, pos int64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte{kind}, file), uint64(pos))
}

// listing describes the files that a replica cannot rebuild from the frames from Replica.First on.
type listing struct {
	Checkpoint     uint64             `json:"checkpoint"` // index of the newest; 0 = none
	CheckpointSize int64              `json:"checkpoint_size"`
	Segments       []manifest.Segment `json:"segments"` // those up to End
	End            End                `json:"end"`      // of the frame before Replica.First
	Term           uint32             `json:"term"`     // of that frame
	Clean          uint64             `json:"clean"`
	Trimmed        uint64             `json:"trimmed"`

	// These let a follower that has removed more than the leader go back.
	Later []manifest.Segment `json:"later,omitempty"` // the sealed segments after End that the follower has rewritten
	Final bool               `json:"final,omitempty"` // the leader is not about to compact as far as the follower
}

// start is the first index that the log keeps.
func (f *listing) start() uint64 {
	if len(f.Segments) > 0 {
		return f.Segments[0].FirstIndex
	}
	return f.End.Index + 1
}

// Serve answers a request that Mirror, Stage or CopyArchive made on another replica of the same log.
//
// Bounds: a reply holds the list of compacted segments, that of 4,096 archived ones, or about 1 MiB of a file.
func (r *Replica) Serve(request []byte) ([]byte, error) {
	l := r.log
	// The top bit of request[9] is the sign of the position, which must not be negative.
	if len(request) != requestSize || request[9] > 0x7f {
		return nil, fmt.Errorf("storage: %s: malformed file request of %d bytes", l.dir, len(request))
	}
	file, pos := binary.BigEndian.Uint64(request[1:]), int64(binary.BigEndian.Uint64(request[9:]))
	switch request[0] {
	case requestListing:
		// In this request the two numbers are the follower's compacted offset and its First.
		files, err := r.list(file, uint64(pos))
		if err != nil {
			return nil, err
		}
		return json.Marshal(files)
	case requestCheckpoint:
		f, err := l.fs.Open(r.checkpointName(file))
		if err != nil {
			return nil, err
		}
		size, err := f.Size()
		if err != nil {
			return nil, errors.Join(err, f.Close())
		}
		chunk, err := readChunk(f, pos, size)
		return chunk, errors.Join(err, f.Close())
	case requestChunk:
		reader := checkpointfile.ChunkReader{Log: l.fs}
		return reader.Read(file)
	case requestSegment:
		return l.view().segmentChunk(file, pos)
	case requestArchive:
		return r.listArchive(file)
	case requestArchived:
		return l.archivedChunk(file, pos)
	case requestArchivedCheck:
		return l.checkArchived(file)
	}
	return nil, fmt.Errorf("storage: %s: unknown file request %d", l.dir, request[0])
}

// segmentChunk returns the next chunk, from position pos, of the sealed segment with the given ID, for a follower that
// copies it. It fails if compaction or retention has removed that segment since the listing. It verifies the range
// first, so that damage here is recorded instead of only failing the follower's check.
func (v view) segmentChunk(id uint64, pos int64) ([]byte, error) {
	i := slices.IndexFunc(v.segments, func(s *segment) bool { return s.id == id && s.sealed.Load() != nil })
	if i < 0 {
		return nil, fmt.Errorf("storage: %s: %w", v.log.dir, errGone)
	}
	s, err := v.acquire(v.segments[i])
	if err != nil {
		return nil, err
	}
	defer s.release()
	if err := s.verifyRange(pos, pos+chunkBytes); err != nil { // records damage
		return nil, err
	}
	return readChunk(s.file, pos, s.end.size)
}

func readChunk(f vfs.File, pos, size int64) ([]byte, error) {
	if pos >= size {
		return nil, fmt.Errorf("storage: request for position %d of a file of %d bytes", pos, size)
	}
	chunk := make([]byte, min(chunkBytes, size-pos))
	_, err := f.ReadAt(chunk, pos)
	return chunk, err
}

// list describes this log's checkpoint and rewritten segments for a follower that mirrors them. It holds the append
// lock, so that no segment is removed meanwhile and the checkpoint covers all that are gone.
//
// clean is the offset up to which the follower is compacted, and theirFirst is its First. If the follower has compacted
// further than this log, list notes that, so that this log catches up. It also lists this log's versions of those
// segments, in case the follower has to go back to them.
func (r *Replica) list(clean, theirFirst uint64) (*listing, error) {
	l := r.log
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil, ErrClosed
	}
	if clean > max(r.followersClean, l.clean.Load()) { // this replica had missed a compaction when it began to lead
		r.followersClean, r.followerAhead = clean, true
	}
	first := r.First()
	files := &listing{End: End{Index: first - 1}, Term: r.TermAt(first - 1), Clean: l.clean.Load(), Trimmed: r.trimmed.Load()}
	// Final tells such a follower that this log is not about to catch up.
	files.Final = !r.followerWaits()
	segments := l.segments()
	rewritten := startingAfter(segments, first-1)
	for _, s := range segments[:rewritten] {
		files.Segments = append(files.Segments, entryOf(s))
	}
	if rewritten < len(segments) {
		files.End.Offset = segments[rewritten].base
	}
	for _, s := range segments[rewritten:] {
		if s.firstIndex >= theirFirst || s.sealed.Load() == nil {
			break
		}
		files.Later = append(files.Later, entryOf(s))
	}
	var err error
	files.Checkpoint, err = r.newestCheckpoint()
	if files.Checkpoint = max(files.Checkpoint, r.incoming.Load()); err != nil || files.Checkpoint == 0 {
		return files, err
	}
	info, err := l.fs.Stat(r.checkpointName(files.Checkpoint))
	files.CheckpointSize = info.Size
	return files, err
}

// followerWaits reports whether a follower is compacted further than this log, and waits for this log to catch up. mu
// is held.
func (r *Replica) followerWaits() bool {
	return r.followerAhead && r.followersClean > r.log.clean.Load()
}

// StopCatchingUp is called when no compaction is due. Followers that are compacted further than this log have been
// waiting for it to compact, and will now copy its segments instead. It reports whether there may be such followers.
func (l *Log) StopCatchingUp() bool {
	if l.replica == nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	waited := l.replica.followerAhead
	l.replica.followerAhead = false
	return waited
}

// checkpointName returns the file name of a checkpoint. That may be in incomingDir, because a new leader may have to
// serve a copied checkpoint that it cannot install yet.
func (r *Replica) checkpointName(index uint64) string {
	if index == r.incoming.Load() {
		return path.Join(incomingDir, checkpointfile.Name(index))
	}
	return checkpointfile.Name(index)
}

// newestCheckpoint returns the index of the newest installed checkpoint; 0 when there is none.
func (r *Replica) newestCheckpoint() (uint64, error) {
	list, err := checkpointfile.List(r.log.fs)
	if len(list) == 0 {
		return 0, err
	}
	return list[0], err
}
