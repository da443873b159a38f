//go:build !linux

package serve

// raiseOpenFiles leaves it to the Go runtime, which raises the limit at start.
func raiseOpenFiles() (uint64, error) { return 0, nil }

// fileSystem is not supported on this platform.
func fileSystem(string) string { return "" }

// checkWritable does nothing; the first write reports the error.
func checkWritable(string) error { return nil }

// deviceOf is not supported on this platform, so every path seems to be on the root's file system.
func deviceOf(string) uint64 { return 0 }
