//go:build !linux

package socket

import (
	"errors"
	"time"
)

// DetectsHangup is false on this platform.
func (s *Socket) DetectsHangup() bool { return false }

// AwaitHangup is not supported on this platform. The input releases its buffer and Busy becomes false.
func (s *Socket) AwaitHangup() error {
	s.input.Idle()
	s.busy.Store(false)
	return errors.ErrUnsupported
}

// Unreachable is false on this platform, where the kernel's own timeouts end the connection.
func (s *Socket) Unreachable(time.Duration) bool { return false }
