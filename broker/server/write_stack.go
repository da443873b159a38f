package server

import "github.com/millrace-mq/millrace/internal/concurrent"

// growAndWriteLoop is writeLoop for a new goroutine. A write of crypto/tls outgrows the smallest stack once, and a
// delivery twice.
func (c *conn) growAndWriteLoop() {
	switch {
	case c.out.delivers:
		concurrent.GrowStackTo8KiB()
	case c.encrypted():
		concurrent.GrowStackTo4KiB()
	}
	c.writeLoop()
}
