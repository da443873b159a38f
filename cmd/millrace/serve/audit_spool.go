package serve

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// This file keeps the records of audited changes in the data directory while the log does not accept them,
// and writes them to the log later, also after a restart. A record can reach the log twice.

const (
	// spoolFile exists only while records wait. It holds their lines as the log would.
	spoolFile     = "AUDIT"
	maxSpoolBytes = 64 << 20

	// logWait is how long a record waits for the log before it and the following ones go to the file.
	logWait     = time.Second
	replayEvery = time.Second
)

var (
	errSpoolFull   = fmt.Errorf("%s has reached %d MiB", spoolFile, maxSpoolBytes>>20)
	errSpoolClosed = errors.New("the data directory is not open")
)

// auditSpool is a writer of audit records, one line for each call. It is safe for concurrent use.
type auditSpool struct {
	log     *logqueue.Queue
	handler func(io.Writer) slog.Handler
	limit   int64

	stop      context.CancelFunc
	replaying sync.WaitGroup
	replayed  int64  // bytes of the file that the log has; owned by the replay
	reported  uint64 // lost records that the log has been told about; owned by the replay

	mu   sync.Mutex // held while the file is changed
	disk vfs.FS     // guarded by mu; nil = not open

	// Status reads these without mu, because the disk may hang.
	size    atomic.Int64 // of the file; changed under mu
	lost    atomic.Uint64
	failure atomic.Pointer[error]
}

// newAuditSpool returns a spool in front of a log, whose lines handler formats.
func newAuditSpool(log *logqueue.Queue, handler func(io.Writer) slog.Handler) *auditSpool {
	return &auditSpool{log: log, handler: handler, limit: maxSpoolBytes, stop: func() {}}
}

// Open starts to use a data directory, which the caller has locked.
func (s *auditSpool) Open(disk vfs.FS) error {
	found, err := disk.Stat(spoolFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("audit records: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.disk = disk
	s.size.Store(found.Size)
	ctx, stop := context.WithCancel(context.Background())
	s.stop = stop
	s.replaying.Go(func() { s.run(ctx, disk) })
	return nil
}

// Close stops using the data directory. Records that still wait stay there for the next start.
func (s *auditSpool) Close() {
	s.stop()
	s.replaying.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.disk = nil
}

// Status returns the condition of the log and the spool.
func (s *auditSpool) Status() health.LogStatus {
	status := health.LogStatus{Status: s.log.Status(), SpoolBytes: s.size.Load(), AuditLost: s.lost.Load()}
	if err := s.failure.Load(); err != nil {
		status.SpoolErr = *err
	}
	return status
}

// Write passes an audit record to the log and waits up to logWait for it to be written. If the log is blocked or
// failing, or earlier records still wait in the spool file, the record is flushed to that file instead. If that fails
// too, it is counted as lost. Write therefore never returns an error.
func (s *auditSpool) Write(record []byte) (int, error) {
	// Records stay in order, unless the file has failed.
	behindOthers := s.size.Load() > 0 && s.failure.Load() == nil
	if !behindOthers && s.log.Status().Err == nil {
		ctx, cancel := context.WithTimeout(context.Background(), logWait)
		defer cancel()
		if s.deliver(ctx, record) {
			return len(record), nil
		}
	}
	if err := s.keep(record); err != nil {
		s.lost.Add(1)
		s.failure.Store(&err)
		s.log.Submit(record) // it may still arrive
	}
	return len(record), nil
}

// deliver reports whether the log took a line before ctx ended.
func (s *auditSpool) deliver(ctx context.Context, line []byte) bool {
	select {
	case err := <-s.log.Submit(line):
		return err == nil
	case <-ctx.Done():
		return false
	}
}

// keep appends a record durably to the spool file, where it waits for the log. It fails if the file is full or the data
// directory is not open. The record that fills the file is followed by a line which says that later ones may be
// missing.
func (s *auditSpool) keep(record []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	size := s.size.Load()
	switch {
	case s.disk == nil:
		return errSpoolClosed
	case size >= s.limit:
		return errSpoolFull
	}
	text := bytes.NewBufferString("\n") // ends any part of a record that a crash has left
	text.Write(record)
	if size+int64(text.Len()) >= s.limit { // unlike the count of lost records, this line survives a restart
		slog.New(s.handler(text)).Error("the file of audit records was full, so later ones may be missing", "audit", "lost")
	}
	if err := writeAt(s.disk, text.Bytes(), size); err != nil {
		return err
	}
	s.size.Add(int64(text.Len()))
	return nil
}

// writeAt durably writes text to the spool file at pos. A write at position 0 is the first, so it creates the file if
// necessary, and flushes the directory too.
func writeAt(disk vfs.FS, text []byte, pos int64) (err error) {
	file, err := disk.OpenWrite(spoolFile)
	if pos == 0 && errors.Is(err, fs.ErrNotExist) {
		file, err = disk.Create(spoolFile)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	if _, err := file.WriteAt(text, pos); err != nil {
		return err
	}
	if err := file.Sync(); err != nil || pos > 0 {
		return err
	}
	return disk.SyncDir(".")
}

// run tries every replayEvery to pass the records in the spool file to the log, until ctx ends. A failure of the file
// stays in the health status until the file is empty and the log has been told of any lost records. A failure that
// occurs meanwhile is not cleared.
func (s *auditSpool) run(ctx context.Context, disk vfs.FS) {
	for {
		failure := s.failure.Load()
		if err := s.replay(ctx, disk); err != nil {
			s.failure.Store(&err)
		} else if s.size.Load() == 0 && s.reportLosses(ctx) {
			s.failure.CompareAndSwap(failure, nil)
		}
		if concurrent.Sleep(ctx, replayEvery) != nil {
			return
		}
	}
}

// replay writes the file to the log and removes it, unless the log fails first. It returns only errors of the disk.
func (s *auditSpool) replay(ctx context.Context, disk vfs.FS) error {
	for s.size.Load() > 0 {
		end := s.size.Load()
		err := s.replayTo(ctx, disk, end)
		if errors.Is(err, fs.ErrNotExist) { // an operator has taken the file
			s.replayed = end
		} else if err != nil || s.replayed < end {
			return err
		}
		if err := s.removeIfReplayed(); err != nil {
			return err
		}
	}
	return nil
}

// replayTo passes the file's records from s.replayed up to the position end to the log. If the log refuses one, it
// stops without an error, and s.replayed shows how far it got.
func (s *auditSpool) replayTo(ctx context.Context, disk vfs.FS, end int64) (err error) {
	file, err := disk.Open(spoolFile)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	lines := bufio.NewReader(io.NewSectionReader(file, s.replayed, end-s.replayed))
	for {
		line, err := lines.ReadBytes('\n')
		if err != nil && err != io.EOF {
			return err
		}
		// Trim zero bytes too, which a power cut can leave in the file.
		record := bytes.Trim(line, "\x00\n")
		if len(record) > 0 && !s.deliver(ctx, append(record, '\n')) {
			return nil
		}
		if err == io.EOF {
			s.replayed = end
			return nil
		}
		s.replayed += int64(len(line))
	}
}

// removeIfReplayed deletes the file if the log has all of it. A record may have been added since the replay.
func (s *auditSpool) removeIfReplayed() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.replayed < s.size.Load() {
		return nil
	}
	if err := s.disk.Remove(spoolFile); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	s.replayed = 0
	s.size.Store(0)
	return s.disk.SyncDir(".")
}

// reportLosses logs the number of records that were lost since its last report. It returns false if the log did not
// take that line.
func (s *auditSpool) reportLosses(ctx context.Context) bool {
	lost := s.lost.Load()
	if lost == s.reported {
		return true
	}
	var line bytes.Buffer
	slog.New(s.handler(&line)).Error("records of audited changes may be missing", "audit", "lost", "records", lost-s.reported)
	if !s.deliver(ctx, line.Bytes()) {
		return false
	}
	s.reported = lost
	return true
}
