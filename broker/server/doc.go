// Package server connects sockets with the broker: it reads frames, has runs appended, sends
// acknowledgements and delivers stored bytes, for the native protocol and for the legacy one on
// the same port.
//
// A connection is one goroutine that reads. Runs are verified where they lie in the read
// buffer, appended with one call per partition and read, and answered with one write. The write
// side has one owner at a time: the reader for a moment, when nobody else writes; whoever appends
// to a partition that only this connection waits for, as far as the socket takes it at once; or a pump, a
// goroutine that is started when there is something to write and ends when there is not. An
// idle connection is one parked goroutine without a buffer.
//
//	socket ─▶ input ─▶ frames ─▶ runs ─▶ Partition.Append ─▶ acknowledgements ─┐
//	socket ◀─ pump ◀─ outbox ◀──────────────────────────────────────────────────┤
//	             └──── sendfile ◀─ Section ◀─ subscription ◀─ a waiter was woken ┘
//
// A subscription follows the stream, or takes what a queue hands out: then each run has a lease
// table in front, and where little of a batch is granted it is sliced. SETTLEs are gathered as runs
// are: one call per queue and read, and answers in order when the disk has them.
//
//	SETTLE ─▶ settles ─▶ Consumer.Settle ─▶ acks of the handle ─▶ outbox
//	pump ─▶ Consumer.Lease ─▶ grants ─▶ lease table, whole frames or slices ─▶ socket
//
// # Not promised
//
// Runs and SETTLEs of different handles take effect in the order in which they came only as far
// as a SETTLE is concerned: it comes after every run before it. A SETTLE whose connection ends
// before its answer may have taken effect.
package server
