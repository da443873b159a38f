package storage

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// renewLock recreates the LOCK file if it was removed or replaced. The lock on the directory excludes other processes
// of this version, but an older version checks only the file. If such a process has taken the lock, every log fails.
func (s *Store) renewLock() {
	lock, ok := s.lock.(interface{ Renew() error })
	if !ok {
		return
	}
	err := lock.Renew()
	if err != nil && !s.lockMissing {
		s.noteError(fmt.Errorf("storage: %s was removed or replaced and cannot be taken again: %w", lockName, err))
	}
	s.lockMissing = err != nil
	if !errors.Is(err, vfs.ErrLocked) {
		return
	}
	s.mu.Lock()
	logs := slices.Collect(maps.Keys(s.logs))
	s.mu.Unlock()
	for _, l := range logs {
		_ = l.fail(fmt.Errorf("another process took the data directory: %w", err)) // fail reports it
	}
}
