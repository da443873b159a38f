package backup

import (
	"io"
	"os"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/storage"
)

// spreadIfShared returns a writer that flushes in steps if w is a file on the file system of dataDir, and otherwise w.
// One flush of a whole backup file would delay the broker's flushes for seconds.
func spreadIfShared(w io.Writer, dataDir string) io.Writer {
	f, isFile := display.Raw(w).(*os.File)
	if !isFile {
		return w
	}
	fileInfo, err := f.Stat()
	if err != nil || !fileInfo.Mode().IsRegular() {
		return w
	}
	dirInfo, err := os.Stat(dataDir)
	if err != nil {
		return w
	}
	file, _ := platform.InodeOf(fileInfo)
	dir, known := platform.InodeOf(dirInfo)
	if !known || file.Device != dir.Device {
		return w
	}
	return &storage.SpreadWriter{File: f, Now: func() int64 { return time.Now().UnixNano() }}
}
