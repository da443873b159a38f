// Package place defines the errors, damage records and recovery report that refer to positions in a log.
package place

import (
	"errors"
	"fmt"
)

// ErrNoFrame means that the log has no frame with that index: it was removed, or is not written yet.
var ErrNoFrame = errors.New("storage: no such frame")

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
}

// Error names the offset and the range.
func (e *RangeError) Error() string {
	if e.Lost {
		return fmt.Sprintf("storage: offset %d is past the end %d of a log that lost a suffix (epoch %d)", e.Offset, e.End, e.Epoch)
	}
	return fmt.Sprintf("storage: offset %d outside [%d, %d]", e.Offset, e.Start, e.End)
}
