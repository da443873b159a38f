// Package server connects sockets to the broker. It reads frames, appends runs, sends acknowledgements and delivers
// stored bytes, for the native protocol and for HermitMQ's (the legacy protocol) on the same port. A run is the DATA
// frames that follow one PRODUCE or DELIVER header.
//
// Each connection has a reader goroutine. The reader verifies runs in the read buffer, appends them with one call per
// partition, and answers each read with one write. The write side has one owner at a time: the reader, if no write is
// in progress; an appender (a goroutine that has just appended to a partition), if only this connection waits for that
// partition and the socket does not block; or the write loop, a goroutine that runs only while there is something to
// write. An idle connection is one parked goroutine without a buffer. One watchdog goroutine enforces the timeouts of
// all connections.
//
//	socket ─▶ input ─▶ frames ─▶ runs ─▶ Partition.Append ─▶ acknowledgements ──┐
//	socket ◀─ write loop ◀─ send buffer ◀───────────────────────────────────────┤
//	            └──── sendfile ◀─ Section ◀─ subscription ◀─ a waiter was woken ┘
//
// A connection that only publishes is served by a publish loop in place of its reader. The loop runs the same steps for
// many connections at once, and flushes on its own goroutine. The pipes of a gateway in this process have loops of
// their own.
//
// A subscription either follows the stream or receives leases from a queue. A queue's run is preceded by a lease table,
// and a stored batch is sliced if few of its messages are leased. SETTLE requests are batched like runs, with one call
// per queue and read, and are answered in order once they are durable.
//
//	SETTLE ─▶ settles ─▶ Consumer.Settle ─▶ acks of the handle ─▶ send buffer
//	write loop ─▶ Consumer.Lease ─▶ grants ─▶ lease table, whole frames or slices ─▶ socket
//
// # Not promised
//
// Requests on different handles are not ordered, except that a SETTLE takes effect after every earlier run. A SETTLE
// whose connection ends before its answer may have taken effect.
//
// # Design
//
// With many partitions or single messages, most of a publish's cost is fixed for each append and each thread switch,
// which a publish loop shares among connections. It calls the same functions as a reader, so rights, quotas and metrics
// need no second version. A loop reads nothing while it flushes, so it leaves the flush to a worker if the disk is slow
// or contended.
//
// Small state is embedded in a connection's structs, because with a thousand connections it has left the CPU caches by
// the next message. Those structs point into themselves, and must not be copied.
//
// Idle connections are still pinged, because proxies close silent ones, and TCP keepalive does not find a frozen
// process. In a drain the client closes the connection, because the broker cannot tell an idle client from a busy
// worker.
//
// Handshakes are paced but hold no slot, because slow or silent peers could take all slots.
package server
