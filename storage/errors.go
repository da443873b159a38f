package storage

import (
	"errors"
	"fmt"
)

var (
	// ErrClosed means that the log or store was closed.
	ErrClosed = errors.New("storage: closed")
	// ErrFailed means that a write or fsync failed and left the log's end unknown. The log serves reads up to its
	// durable end until the store is reopened.
	ErrFailed = errors.New("storage: disk failed")
	// ErrRefused means that a disk operation failed without any effect. A later append may succeed.
	ErrRefused = errors.New("storage: disk operation failed")
	// ErrNoSpace means that the disk is full. Nothing was appended; a later append may succeed.
	ErrNoSpace = errors.New("storage: no space")
	// ErrNoMemory is the ErrNoSpace of a store in memory.
	ErrNoMemory = fmt.Errorf("%w in memory", ErrNoSpace)
	// ErrNoRoomForBoth is the ErrNoSpace of a replica that copies segments from its leader. The disk has room for them in
	// place of the replica's own, but not for both.
	ErrNoRoomForBoth = fmt.Errorf("%w for the leader's segments beside this replica's outdated ones", ErrNoSpace)
	// ErrReadOnly means that part of the log is missing. The rest can be read.
	ErrReadOnly = errors.New("storage: read-only")

	// ErrNoFrame means that the log has no frame with that index: it was removed, or is not written yet.
	ErrNoFrame = errors.New("storage: no such frame")

	// ErrBusy means that the log is already being compacted, or that a segment cannot be rewritten yet.
	ErrBusy = errors.New("storage: compaction in progress")

	// errGone means that a view is outdated, or that one of its segments was removed. A new view resolves it.
	errGone = errors.New("storage: segment removed")
)

func isGone(err error) bool { return errors.Is(err, errGone) }

// CorruptError reports damaged bytes.
type CorruptError struct {
	Path string // of the file, relative to the store's directory
	Pos  int64  // where the damage begins
	From uint64 // first offset that cannot be read
	To   uint64 // first offset after the damage; Seek(To) continues there
	Err  error  // what is wrong with the bytes
}

// Error names file, position and offsets.
func (e *CorruptError) Error() string {
	return fmt.Sprintf("storage: %s damaged at %d, offsets [%d, %d): %v", e.Path, e.Pos, e.From, e.To, e.Err)
}

// Unwrap returns what is wrong with the bytes.
func (e *CorruptError) Unwrap() error { return e.Err }

// GapError reports an offset whose frame was removed by compaction. It matches ErrNoFrame.
type GapError struct {
	Path   string // of the log
	Offset uint64
	Next   uint64 // the first offset after the gap
	Index  uint64 // of the frame that begins at Next, which may be a control record
}

// Error names the offset and where the log continues.
func (e *GapError) Error() string {
	return fmt.Sprintf("%v: offset %d of %s, removed by compaction up to %d", ErrNoFrame, e.Offset, e.Path, e.Next)
}

// Is matches ErrNoFrame.
func (e *GapError) Is(err error) bool { return err == ErrNoFrame }

// RangeError reports an offset that the log does not have.
type RangeError struct {
	Offset uint64
	Start  uint64 // first offset kept
	End    uint64 // the offset after the last visible one
	Epoch  uint32
	Lost   bool // the log has lost a suffix, and the offset may be in it

	Thinned bool // the log may have other messages before Start; see Log.Thinned
}

// Error names the offset and the range.
func (e *RangeError) Error() string {
	if e.Lost {
		return fmt.Sprintf("storage: offset %d is past the end %d of a log that lost a suffix (epoch %d)", e.Offset, e.End, e.Epoch)
	}
	return fmt.Sprintf("storage: offset %d outside [%d, %d]", e.Offset, e.Start, e.End)
}
