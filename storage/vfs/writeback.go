package vfs

// writebackFlags are the flags of sync_file_range(2), with the values that Linux gives them.
type writebackFlags int

const (
	waitBefore writebackFlags = 1 << iota
	startWrite
	waitAfter
)

// startWritebackFlags is what File.StartWriteback passes to Linux, and what a Mem interprets.
//
// It must have no waiting flag. A call that waits returns the file's write errors, and the next fdatasync then no longer
// reports them.
const startWritebackFlags = startWrite
