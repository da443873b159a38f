package kafka

import (
	"crypto/tls"
	"errors"
	"net"

	"github.com/millrace-mq/millrace/api/native"
	sockets "github.com/millrace-mq/millrace/broker/server/socket"
)

// This file sends large batches from the segments of a node in this process, without reading their records.

// sendsFromSegments reports whether the client may get batches that the gateway has not verified. It must check each
// batch's CRC, which librdkafka and KafkaJS do not. Sarama does, but then discards the other batches of the response and
// fetches them again for ever. TLS needs the bytes in memory anyway.
//
// A read that fails within a response can only close the connection, and the client would ask for the same batch for
// ever. So after the first such failure, batches are read before a response begins, and only their partition fails.
func (c *conn) sendsFromSegments() bool {
	_, encrypted := c.nc.(*tls.Conn)
	return (c.java || c.franz) && !encrypted && !c.server.diskFailed.Load()
}

// acceptStored queues a delivery whose batches are in their segment.
func (cur *cursor) acceptStored(d native.Delivery) {
	for i := range d.Batches {
		cur.countReady(d.Batches[i].Size())
		cur.received = d.Batches[i].End
	}
	cur.queue = append(cur.queue, d)
}

// takeStored moves the first batch of such a delivery to out, and reports whether that was within limit.
func (cur *cursor) takeStored(out *fetchedBatches, limit int, d *native.Delivery) bool {
	batch := &d.Batches[0]
	if !out.hasRoom(batch.Size(), limit) {
		return false
	}
	out.add(part{batch.Header[:], batch.Records})
	cur.countReady(-batch.Size())
	cur.next, d.Batches = batch.End, d.Batches[1:]
	return true
}

// writeParts sends a response to the client. holds is as in deadline.transfer.
func (c *conn) writeParts(parts []part, holds bool) error {
	var buffers net.Buffers
	corked := false
	for _, p := range parts {
		buffers = append(buffers, p.bytes)
		if p.stored.Size == 0 {
			continue
		}
		if !corked {
			corked = true
			defer sockets.Cork(c.nc)()
		}
		if err := c.writeBuffersInSteps(buffers, holds); err != nil {
			return err
		}
		buffers = buffers[:0]
		if err := c.sendInSteps(p.stored, holds); err != nil {
			return err
		}
	}
	return c.writeBuffersInSteps(buffers, holds)
}

// sendInSteps is writeSteps for a range of a segment.
func (c *conn) sendInSteps(rest sockets.FileRange, holds bool) error {
	defer c.writing.stop()
	for rest.Size > 0 {
		var step sockets.FileRange
		step, rest = rest.Cut(transferStep)
		c.writing.transfer(holds)
		err := step.SendTo(c.nc)
		if errors.Is(err, sockets.ErrFileRead) {
			c.server.diskFailed.Store(true)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
