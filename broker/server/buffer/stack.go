package buffer

// GrowStack gives the calling goroutine a stack of 8 KiB at least. The runtime pays for each frame of a stack that
// it moves, so a short-lived goroutine that will go deep calls this while it has few.
//
//go:noinline
func GrowStack() {
	var frame [5 << 10]byte
	use(frame[:])
}

//go:noinline
func use([]byte) {}
