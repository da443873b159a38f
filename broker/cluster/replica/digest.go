package replica

import (
	"errors"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Bounds of one Digest.
const (
	digestFrames = 16 << 10
	digestBytes  = 16 << 20
)

// Digest describes a replica's committed frames in a range of indexes, for comparison with other replicas.
type Digest struct {
	Last      uint64                 // the range ends here
	Removed   bool                   // retention or a trim has removed the range
	Compacted storage.SegmentVersion // of the compacted segment that holds the range; zero = not compacted
	Frames    []FrameSum
}

// FrameSum is the hash of a frame without the fields that each replica stamps for itself.
type FrameSum struct {
	Index, Sum uint64
	Size       uint32 // bytes; 0 if compaction may have taken records out of the frame
}

// Digest returns a hash of each frame from index from on, at most up to index to, so that replicas can be compared
// without sending their frames. The range must be committed here. If its beginning has been removed, the digest only
// says so, and how far.
//
// Bounds: it stops after 16,384 frames, after 16 MiB, or at the end of a segment. Errors: *storage.CorruptError; those
// of the disk.
func (g *Group) Digest(from, to uint64) (d Digest, err error) {
	if g.replica == nil || from == 0 || from > to || to > g.replica.Committed() {
		return d, fmt.Errorf("indexes %d to %d are not committed here", from, to)
	}
	size, hash := 0, xxhash.New()
	d.Last, d.Compacted, err = g.replica.WalkVersion(from, to, func(f protocol.Frame) bool {
		hash.Reset()
		_, _ = hash.Write(f[:len(f)-perReplicaBytes]) // a hash takes every write
		sum := FrameSum{Index: f.Index(), Sum: hash.Sum64()}
		// Size stays 0 for a layout from which compaction may have taken records. Such a frame can differ between sound
		// replicas.
		switch f.Prelude().Layout {
		case protocol.LayoutPlain, protocol.LayoutOpaque, protocol.LayoutLZ4, protocol.LayoutKafka:
			sum.Size = uint32(len(f))
		}
		d.Frames, size = append(d.Frames, sum), size+len(f)
		return len(d.Frames) < digestFrames && size < digestBytes
	})
	if start := g.replica.Start(); errors.Is(err, storage.ErrNoFrame) && from < start {
		return Digest{Last: min(start-1, to), Removed: true}, nil
	}
	return d, err
}

// perReplicaBytes is the size of the last two fields of a frame, settledLag and check, which differ between replicas.
const perReplicaBytes = 4 + 8

// CheckpointSums returns a hash of each of the replica's checkpoints, by index.
func (g *Group) CheckpointSums() (map[uint64]uint64, error) {
	if g.replica == nil {
		return nil, g.Status().Err
	}
	return g.replica.CheckpointSums()
}
