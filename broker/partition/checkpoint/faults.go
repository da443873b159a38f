package checkpoint

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// This file deals with checkpoints whose checksum is valid but whose content cannot be restored.

// ErrFellBack is returned by Partition.Open and Lead after they moved such a checkpoint to quarantine. The older checkpoint and
// the log hold the same state, which a new Partition restores.
var ErrFellBack = errors.New("a checkpoint was moved to quarantine")

// FallBack handles a checkpoint that could not be restored because of why, and returns the error for Open or Lead.
// Normally it moves the file to quarantine and returns ErrFellBack, so that the caller tries again with the older
// checkpoint and the log. It leaves the file in place if a newer version wrote it or a chunk could not be read, since
// the checkpoint itself may be fine.
func (s *Saver) FallBack(index uint64, why error) error {
	// The records that a newer checkpoint covers may be newer too, and the next read of a chunk may succeed.
	if errors.Is(why, sealed.ErrNewer) || errors.Is(why, ErrChunkUnread) {
		return fmt.Errorf("checkpoint at index %d: %w", index, why)
	}
	if err := s.log.Storage.RejectCheckpoint(index); err != nil {
		return fmt.Errorf("%w: %s: %v; the log cannot replace it: %w", clusterapi.ErrCheckpoint, checkpointfile.Name(index), why, err)
	}
	s.log.Node.Log.Warn("a checkpoint cannot be restored and was moved to quarantine; the older one and the log replace it",
		"topic", s.log.Topic.Name(), "partition", s.log.Number, "index", index, "error", why)
	return ErrFellBack
}

// Fault is a checkpoint that cannot be restored.
type Fault struct {
	File string // in the log's directory
	Err  error  // wraps clusterapi.ErrCheckpoint

	// Fatal means that the partition cannot be opened, because the log has removed or compacted records that no
	// other checkpoint covers. They precede the message at offset Before.
	Fatal  bool
	Before uint64
}

// Faults finds the checkpoints of the log in dir that have a valid checksum but cannot be loaded, by passing each to
// restore. A fault is fatal if no older checkpoint and the remaining log can replace that checkpoint. It passes over
// files with a wrong checksum, which recovery removes. It changes nothing, so the log may be open.
//
// Errors: sealed.ErrNewer; those of the disk.
func Faults(disk vfs.FS, dir string, restore func([]byte, ChunkLoader) error) (faults []Fault, err error) {
	log := vfs.Folder(disk, dir)
	whole, known := wholeFrom(log) // first, because a running log removes records only after it has added checkpoints
	list, err := checkpointfile.List(log)
	if err != nil {
		return nil, err
	}
	chunks := checkpointfile.ChunkReader{Log: log}
	// The list is newest first. usable is the newest checkpoint that can be restored, and newerFaults counts the faults
	// before it in the list.
	usable, newerFaults := uint64(0), 0
	for _, index := range list {
		name := checkpointfile.Name(index)
		body, err := checkpointfile.Load(log, dir, name)
		if _, damaged := errors.AsType[*sealed.Error](err); damaged && !errors.Is(err, sealed.ErrNewer) {
			continue
		} else if err != nil {
			return nil, err
		}
		switch err := restore(body, chunks.Read); {
		case err == nil:
			usable = max(usable, index)
		case errors.Is(err, sealed.ErrNewer), errors.Is(err, ErrChunkUnread):
			return nil, fmt.Errorf("%s: %w", name, err)
		default:
			faults = append(faults, Fault{File: name, Err: fmt.Errorf("%w: %w", clusterapi.ErrCheckpoint, err)})
			if usable == 0 {
				newerFaults = len(faults)
			}
		}
	}
	// The faults are fatal unless the log is known to have every record since the usable checkpoint.
	if newerFaults > 0 && (!known || usable < whole.Index) {
		faults[0].Fatal, faults[0].Before = true, whole.Offset
	}
	return faults, nil
}

// wholeFrom returns the position from which a log still has every frame, because nothing after it was removed or
// compacted. A checkpoint from before that position cannot be brought up to date by replay. known is false if the log's
// manifest is unreadable.
func wholeFrom(log vfs.FS) (end storage.End, known bool) {
	var m manifest.Manifest
	body, _, err := sealed.ReadEither(log, manifest.Name, manifest.Kind, manifest.Version)
	if err != nil || m.Decode(body) != nil {
		return end, false
	}
	for i, s := range m.Segments {
		if s.Gaps {
			end = storage.End{Offset: s.EndOffset, Index: s.EndIndex}
		} else if i == 0 {
			end = storage.End{Offset: s.Base, Index: s.FirstIndex - 1}
		}
	}
	return end, true
}
