package kafka

import (
	"io"
	"net"
	"slices"

	"github.com/millrace-mq/millrace/internal/tlsio"
)

// readSteps fills b from the client, and leaves c.reading armed. holds is as in deadline.transfer.
func (c *conn) readSteps(b []byte, holds bool) error {
	for step := range slices.Chunk(b, transferStep) {
		// Only a read that has to wait for the client needs a deadline.
		if len(step) > c.in.Buffered() {
			c.reading.transfer(holds)
		}
		if _, err := io.ReadFull(c.in, step); err != nil {
			return err
		}
	}
	return nil
}

// writeSteps sends b to the client. holds is as in deadline.transfer.
func (c *conn) writeSteps(b []byte, holds bool) error {
	defer c.writing.stop()
	for step := range slices.Chunk(b, transferStep) {
		c.writing.transfer(holds)
		if _, err := tlsio.Write(c.nc, step); err != nil {
			return err
		}
	}
	return nil
}

// writeBuffersInSteps is writeSteps for a response in parts. It changes parts.
func (c *conn) writeBuffersInSteps(parts net.Buffers, holds bool) error {
	defer c.writing.stop()
	var step net.Buffers
	for len(parts) > 0 {
		// The step ends within parts[last], or with it.
		last, room := 0, transferStep
		for last < len(parts)-1 && len(parts[last]) < room {
			room -= len(parts[last])
			last++
		}
		cut := min(room, len(parts[last]))
		rest := parts[last][cut:]
		parts[last] = parts[last][:cut]
		step = parts[:last+1]

		c.writing.transfer(holds)
		if _, err := tlsio.WriteBuffers(c.nc, &step); err != nil {
			return err
		}
		parts[last] = rest
		if len(rest) == 0 {
			last++
		}
		parts = parts[last:]
	}
	return nil
}
