package storage

import (
	"io"
	"time"
)

// This file divides background work on a disk into short steps with pauses between them. A publish then waits for
// one step at most. The pauses follow the time that the steps take, so no rate has to be configured for a disk.

const (
	// maxSpreadPause limits a pause, so that a step that hung is not followed by an equally long pause.
	maxSpreadPause = 50 * time.Millisecond

	// spreadBytes is how much a SpreadWriter writes in one step.
	spreadBytes = 1 << 20
)

// spreadStep runs work, and then pauses for as long as that took. The caller must hold no lock that a publish needs.
// now returns the time in ns.
func spreadStep(now func() int64, work func() error) error {
	began := now()
	if err := work(); err != nil {
		return err
	}
	time.Sleep(min(time.Duration(now()-began), maxSpreadPause))
	return nil
}

// syncWriter is the part of an os.File that a SpreadWriter needs.
type syncWriter interface {
	io.Writer
	Sync() error
}

// SpreadWriter flushes a file in steps while it is written. The caller must still flush the rest.
type SpreadWriter struct {
	File syncWriter
	Now  func() int64 // ns

	unflushed int // bytes
}

// Write writes p to the file. After every spreadBytes it flushes the file and pauses, so that publishes on the same disk
// never wait behind much of this data. It returns the error of such a flush too, because the kernel does not report it
// again.
func (w *SpreadWriter) Write(p []byte) (int, error) {
	n, err := w.File.Write(p)
	w.unflushed += n
	if err != nil || w.unflushed < spreadBytes {
		return n, err
	}
	w.unflushed = 0
	return n, spreadStep(w.Now, w.File.Sync)
}
