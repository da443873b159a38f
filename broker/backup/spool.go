package backup

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A temporary file is used if it saves more than spoolSaves requests, and those would be smaller than spoolPiece.
const (
	spoolSaves = 1000
	spoolPiece = 256 << 10 // bytes, on average
)

// spool downloads the point's large files into one temporary file, if reading them in order would take many small
// requests to the store. A continuous backup stores pieces of many files together, so downloading them all at once
// needs far fewer. Without room for the file, it says so and lets the restore read from the store. The caller calls
// remove after it has read the files.
func (a *pointReader) spool() (remove func(), err error) {
	var download backupstore.Download
	// The writers and readers below refer to this struct, so the file can be created later, once it is known to be
	// needed.
	var spooled struct{ *os.File }
	local := make([]io.ReaderAt, len(a.large))
	var pos int64
	for i, f := range a.large {
		download.Add(f.Content, io.NewOffsetWriter(&spooled, pos))
		local[i] = io.NewSectionReader(&spooled, pos, f.Size)
		pos += f.Size
	}
	spooledRequests, directRequests := download.Requests()
	// Skip the temporary file if it saves few requests, or if the direct requests are large anyway.
	if directRequests-spooledRequests <= spoolSaves || a.size/int64(directRequests) >= spoolPiece {
		return func() {}, nil
	}
	if spooled.File, err = createTemporary(a.size); err != nil {
		a.env.Notice("making %d requests to the store instead of %d, because there is no room for a temporary file (see TMPDIR): %v", directRequests, spooledRequests, err)
		return func() {}, nil
	}
	name := spooled.Name()
	// Remove the name at once, so that a killed process leaves nothing behind. Windows refuses that.
	unlinked := os.Remove(name) == nil
	remove = func() {
		_ = spooled.Close() // its content is no longer needed
		if !unlinked {
			_ = os.Remove(name) // it is in the temporary directory
		}
	}
	a.env.Notice("downloading %s to a temporary file", display.Size(a.size))
	if err := download.Run(a.ctx, func(int64) {}); err != nil {
		remove()
		return nil, err
	}
	for i := range a.large {
		a.large[i].local = local[i]
	}
	return remove, nil
}

// createTemporary creates a temporary file that is to hold size bytes. It refuses if that is more than half of the free
// space, so as not to fill the disk.
func createTemporary(size int64) (*os.File, error) {
	if _, err := os.Stat(os.TempDir()); err != nil { // vfs.OS would create it
		return nil, err
	}
	dir, err := vfs.OS(os.TempDir())
	if err != nil {
		return nil, err
	}
	free, _, err := dir.Space()
	if err = errors.Join(err, dir.Close()); err != nil {
		return nil, err
	}
	if uint64(size) > free/2 {
		return nil, fmt.Errorf("%s is more than half of the free space in %s", display.Size(size), os.TempDir())
	}
	return os.CreateTemp("", "millrace-restore-")
}
