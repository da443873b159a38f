package server

import "github.com/millrace-mq/millrace/protocol"

// acksMayOutgrow reports whether the acks of a verified run may be far larger than the run. Each duplicate ID can need its
// own ACK, and compresses to almost nothing.
func acksMayOutgrow(r *protocol.Run) bool {
	return r.Decompressed != 0 && 8*r.Records > uint64(len(r.Bytes)) && protocol.Frame(r.Bytes).HasIDs()
}

// flushAcks applies and acknowledges the runs read so far, and then applies backpressure.
//
// Errors: net.ErrClosed if the connection is closing.
func (c *conn) flushAcks() error {
	c.applyBatches()
	c.flush()
	if !c.awaitRoom() {
		return c.exitReader()
	}
	return nil
}
