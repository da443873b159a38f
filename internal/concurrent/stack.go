package concurrent

// Moving a stack is cheapest while it has few frames. So a short-lived goroutine that will outgrow its first stack
// grows it at its start, in one step.

// GrowStackTo4KiB makes the caller's stack at least that large.
func GrowStackTo4KiB() { use2KiB(0) }

// GrowStackTo8KiB makes the caller's stack at least that large.
func GrowStackTo8KiB() { use4KiB(0) }

// use2KiB has a frame of that size. Its argument and result keep the compiler from removing the array.
//
//go:noinline
func use2KiB(i int) byte {
	var frame [2 << 10]byte
	return frame[i]
}

//go:noinline
func use4KiB(i int) byte {
	var frame [4 << 10]byte
	return frame[i]
}
