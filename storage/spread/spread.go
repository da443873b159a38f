// Package spread divides background work on a disk into short steps with pauses between them. A publish then waits for
// one step at most. The pauses follow the time that the steps take, so no rate has to be configured for a disk.
package spread

import (
	"io"
	"time"
)

const (
	// maxPause keeps a call that hung from delaying the work for as long again.
	maxPause = 50 * time.Millisecond

	// flushBytes is how much a Writer writes in one step.
	flushBytes = 1 << 20
)

// Step runs work, and then pauses for as long as that took. The caller must hold no lock that a publish needs.
// now returns the time in ns.
func Step(now func() int64, work func() error) error {
	began := now()
	if err := work(); err != nil {
		return err
	}
	time.Sleep(min(time.Duration(now()-began), maxPause))
	return nil
}

// File is the part of an os.File that a Writer needs.
type File interface {
	io.Writer
	Sync() error
}

// Writer flushes a file in steps while it is written. The caller must still flush the rest.
type Writer struct {
	File File
	Now  func() int64 // ns

	unflushed int // bytes
}

// Write writes p to the file. After every flushBytes it flushes the file and pauses, so that publishes on the same disk
// never wait behind much of this data. It returns the error of such a flush too, because the kernel does not report it
// again.
func (w *Writer) Write(p []byte) (int, error) {
	n, err := w.File.Write(p)
	w.unflushed += n
	if err != nil || w.unflushed < flushBytes {
		return n, err
	}
	w.unflushed = 0
	return n, Step(w.Now, w.File.Sync)
}
