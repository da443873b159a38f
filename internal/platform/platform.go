package platform

import (
	"fmt"
	"io/fs"
	"runtime"
)

// This file holds the Unix calls that Windows lacks, so that the command line builds there. Only the client
// commands run on Windows; the others stop at RequireUnix.

// RequireUnix returns an error on Windows, which says that feature is not available there.
func RequireUnix(feature string) error {
	if runtime.GOOS != "windows" {
		return nil
	}
	return fmt.Errorf("%s is not available on Windows; use Linux, WSL or a container", feature)
}

// OthersHaveAccess reports whether mode grants a right to anyone but the owner. It is false on Windows, where access
// lists decide and the mode does not reflect them.
func OthersHaveAccess(mode fs.FileMode) bool { return runtime.GOOS != "windows" && mode&0o077 != 0 }

// Inode identifies a file and its owner.
type Inode struct {
	Device, Number uint64
	Owner          uint32
}
