package storage

import (
	"errors"
	"syscall"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// Values of whence in lseek(2).
const (
	seekData = 3
	seekHole = 4
)

// dataEnd returns a position from which f holds only zeros, or size if the file system knows none. It lies a page into
// the zeros, so that a scan can see the frames end. ext4 and XFS report allocated blocks as a hole until they are
// written or cached.
func dataEnd(f vfs.File, size int64) int64 {
	fd, ok := f.Fd()
	if !ok {
		return size
	}
	for end := int64(0); end < size; {
		data, err := syscall.Seek(int(fd), end, seekData)
		if errors.Is(err, syscall.ENXIO) {
			return min(size, end+pageBytes)
		}
		if err != nil {
			break
		}
		hole, err := syscall.Seek(int(fd), data, seekHole)
		if err != nil || hole <= end {
			break
		}
		end = hole
	}
	return size
}
