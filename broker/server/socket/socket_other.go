//go:build !linux

package socket

import (
	"errors"
	"log/slog"
	"net"
)

func (s *Socket) tune(func() *slog.Logger) {}

// Kernel returns zeros on this platform.
func (s *Socket) Kernel() Kernel { return Kernel{} }

// Read reads once into the input's space.
//
// Errors: io.EOF, those of the connection.
func (s *Socket) Read() (int, error) { return s.readNet() }

// WriteMore is Write on this platform.
func (s *Socket) WriteMore(b []byte) error { return s.Write(b) }

// WriteNow is not supported on this platform.
func (s *Socket) WriteNow([]byte) (int, error) { return 0, errors.ErrUnsupported }

// WriteFd is not supported on this platform.
func (s *Socket) WriteFd(uintptr, []byte) (int, error) { return 0, errors.ErrUnsupported }

// WhenWritable calls f, which writes through Write.
func (s *Socket) WhenWritable(f func(fd uintptr) bool) error {
	f(0)
	return nil
}

// SendFile is not supported on this platform.
func (s *Socket) SendFile(uintptr, int64, int64) error { return errors.ErrUnsupported }

func (r FileRange) sendfile(net.Conn) int64 { return 0 }

// Cork does nothing on this platform.
func Cork(net.Conn) (uncork func()) { return func() {} }

func (s *Socket) setBacklog(int) error { return errors.ErrUnsupported }

func writable(uintptr) bool { return true }

func (s *Socket) shutDown() error { return errors.ErrUnsupported }
