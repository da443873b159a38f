package sim

import (
	"encoding/binary"
	"net"

	"github.com/millrace-mq/millrace/protocol/kafkabatch"
	"github.com/millrace-mq/millrace/test/sim/workload"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// This file covers the batches that a gateway in a node's process sends from their segment.

// segmentRecord is the padding in bytes with which a record makes such a batch, also after compression.
const segmentRecord = 70_000

// wantsLargeBatches reports whether the run has such records. They cost time, so only runs that can send them from a
// segment have them.
func (w *kafkaWorkload) wantsLargeBatches() bool {
	storesThem := !w.alwaysConverts && !w.largeRecords
	sendsThem := w.gateways.inProcess && w.gateways.serverTLS == nil
	return storesThem && sendsThem && w.On("kafka.large_batches", 75)
}

// watchedListener accepts the connections of a gateway, and notes when one sends a batch from a segment.
type watchedListener struct {
	net.Listener
	env *workload.Env
}

// Accept implements net.Listener.
func (l watchedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return watchedConn{conn.(*memnet.Conn), l.env}, nil
}

type watchedConn struct {
	*memnet.Conn
	env *workload.Env
}

// Write implements net.Conn. A batch's header is a write of its own only if the records follow from a segment.
func (c watchedConn) Write(b []byte) (int, error) {
	if isBatchHeader(b) {
		c.env.Reach("batch from a segment")
	}
	return c.Conn.Write(b)
}

func isBatchHeader(b []byte) bool {
	if len(b) != kafkabatch.RecordsAt {
		return false
	}
	// A response of this length would begin with its size, and a header begins with the high half of a small offset.
	return binary.BigEndian.Uint32(b) == 0 && b[kafkabatch.MagicAt] == 2
}
