//go:build !linux

package cli

import (
	"errors"
	"os"
)

// isDevice reports whether f looks like a terminal: a character device that is not the null device.
func isDevice(f *os.File) bool {
	info, err := f.Stat()
	if err != nil || info.Mode()&os.ModeCharDevice == 0 {
		return false
	}
	null, err := os.Stat(os.DevNull)
	return err != nil || !os.SameFile(info, null)
}

// readable returns at once, so the read itself blocks.
func readable(*os.File, int) (bool, error) { return true, nil }

// keysAtOnce is not supported on this platform.
func keysAtOnce(*os.File) (restore func() error, err error) { return nil, errors.ErrUnsupported }

// terminalSize is not supported on this platform.
func terminalSize(*os.File) (columns, lines int) { return 0, 0 }
