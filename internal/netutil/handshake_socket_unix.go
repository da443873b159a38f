//go:build unix

package netutil

import (
	"errors"
	"syscall"
)

// inputEnded peeks at a socket, without waiting or consuming input, and reports whether the peer has closed or reset
// it.
func inputEnded(fd uintptr) bool {
	var first [1]byte
	n, _, err := syscall.Recvfrom(int(fd), first[:], syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
	return err == nil && n == 0 || errors.Is(err, syscall.ECONNRESET)
}
