package server

// growAndWriteLoop is writeLoop for a new goroutine. A write of crypto/tls outgrows the smallest stack once, and a
// delivery twice. Moving a stack is cheapest while it has few frames, so it is grown first, in one step.
func (c *conn) growAndWriteLoop() {
	switch {
	case c.out.delivers:
		growStackForDelivery(0)
	case c.encrypted():
		growStackForTLS(0)
	}
	c.writeLoop()
}

// growStackForTLS needs a stack of 4 KiB. Its argument and result keep the compiler from removing the array.
//
//go:noinline
func growStackForTLS(i int) byte {
	var frame [2 << 10]byte
	return frame[i]
}

// growStackForDelivery needs a stack of 8 KiB.
//
//go:noinline
func growStackForDelivery(i int) byte {
	var frame [4 << 10]byte
	return frame[i]
}
