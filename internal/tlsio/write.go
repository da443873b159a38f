package tlsio

import (
	"cmp"
	"errors"
	"io"
	"net"
	"sync"
)

// crypto/tls writes each encrypted record of at most 16 KiB with a system call of its own. During a Batch, the
// transport below it collects the records in a buffer instead, and sends them together.

// ErrUnreadKeyUpdates ends a connection whose replies to key updates would grow without limit.
var ErrUnreadKeyUpdates = errors.New("the TLS peer requests key updates and does not read the replies")

// BatchWriter is a socket that takes gathered records in another way than single ones.
type BatchWriter interface {
	// WriteBatch waits until it has written all records. No lock of crypto/tls is held, and no Write is in progress.
	WriteBatch(records []byte) error
}

// output is the writing side of a transport.
type output struct {
	mu     sync.Mutex // never held while waiting for the peer
	buffer *Buffer    // nil outside a Batch
	size   int        // bytes in buffer
	err    error      // permanent, because records were lost
}

// Write writes p to nc. If nc uses TLS and p needs several records, they are sent with few system calls instead of one
// for each. After an error, the count may include unsent bytes.
func Write(nc net.Conn, p []byte) (int, error) {
	if len(p) <= MaxRecord {
		return nc.Write(p)
	}
	batch := Begin(nc)
	n, err := batch.Write(nc, p)
	return n, cmp.Or(err, batch.End())
}

// WriteBuffers writes parts to nc, like parts.WriteTo. With TLS it collects the records of all parts, and sends them
// with few system calls. It may change parts.
func WriteBuffers(nc net.Conn, parts *net.Buffers) (int64, error) {
	if len(*parts) == 1 {
		n, err := Write(nc, (*parts)[0])
		return int64(n), err
	}
	// net.Buffers joins the parts only for the connections of package net.
	if joins, ok := nc.(interface {
		WriteBuffers(*net.Buffers) (int64, error)
	}); ok {
		return joins.WriteBuffers(parts)
	}
	batch := Begin(nc)
	if !batch.Gathers() {
		return parts.WriteTo(nc)
	}
	var total int64
	for _, part := range *parts {
		n, err := batch.Write(nc, part)
		total += int64(n)
		if err != nil {
			return total, cmp.Or(err, batch.End())
		}
	}
	return total, batch.End()
}

// Batch gathers the records of a connection, and sends them whenever they reach BatchBytes.
//
// Ownership: no other goroutine writes data to the connection until End. Reading and closing are allowed.
type Batch struct{ t *transport }

// Begin starts a batch on a connection that has completed its handshake. The caller must call End, also after an error.
func Begin(nc net.Conn) Batch {
	t := transportOf(nc)
	if t == nil {
		return Batch{}
	}
	buffer := Borrow(t.budget)
	if buffer == nil {
		return Batch{}
	}
	t.out.mu.Lock()
	defer t.out.mu.Unlock()
	t.out.buffer = buffer
	return Batch{t}
}

// Gathers reports whether the batch has a buffer. Otherwise its writes go straight to the connection.
func (b Batch) Gathers() bool { return b.t != nil }

// Write encrypts p into the batch by writing it to w, in portions that fit the batch's buffer, which is sent whenever
// it is full. w is the connection, or a writer above it that buffers at most half a record, since the buffer has no
// more spare room.
func (b Batch) Write(w io.Writer, p []byte) (int, error) {
	if !b.Gathers() {
		return w.Write(p)
	}
	total := 0
	for total < len(p) {
		room, err := b.t.makeRoom()
		if err != nil {
			return total, err
		}
		n, err := w.Write(p[total:min(total+room, len(p))])
		total += n
		if err != nil {
			return total, err
		}
	}
	return total, nil
}

// Flush sends the records that were gathered so far.
func (b Batch) Flush() error {
	if !b.Gathers() {
		return nil
	}
	out := &b.t.out
	out.mu.Lock()
	defer out.mu.Unlock()
	b.t.flush()
	return out.err
}

// End sends the remaining records, and returns the buffer.
func (b Batch) End() error {
	if !b.Gathers() {
		return nil
	}
	out := &b.t.out
	out.mu.Lock()
	defer out.mu.Unlock()
	b.t.flush()
	out.buffer.Return(b.t.budget)
	out.buffer = nil
	return out.err
}

// makeRoom sends a full buffer, and returns how much plaintext fits next, in whole records.
func (t *transport) makeRoom() (int, error) {
	out := &t.out
	out.mu.Lock()
	defer out.mu.Unlock()
	if out.size >= BatchBytes {
		t.flush()
	}
	return BatchBytes - out.size/MaxRecord*MaxRecord, out.err
}

// flush sends the buffer, with the records that are added meanwhile. out.mu is held, and released while it waits.
func (t *transport) flush() {
	out := &t.out
	for sent := 0; sent < out.size && out.err == nil; {
		records := out.buffer[sent:out.size]
		out.mu.Unlock()
		err := t.writeBatch(records)
		out.mu.Lock()
		out.err = err
		sent += len(records)
	}
	out.size = 0
}

func (t *transport) writeBatch(records []byte) error {
	if socket, ok := t.Conn.(BatchWriter); ok {
		return socket.WriteBatch(records)
	}
	_, err := t.Conn.Write(records)
	return err
}

// Write takes one encrypted record from crypto/tls. During a Batch it only adds the record to the buffer, and never
// waits. A full socket therefore blocks neither Close, which writes an alert, nor a read that answers a key update.
func (t *transport) Write(record []byte) (int, error) {
	gathered, err := t.out.gather(record)
	switch {
	case err != nil:
		return 0, err
	case gathered:
		return len(record), nil
	}
	return t.Conn.Write(record)
}

// gather adds a record to the batch's buffer, and reports false if no batch is in progress. Data always fits, because
// Batch.Write makes room first. Only replies to the peer's key updates can overflow the buffer, and that ends the
// connection.
func (out *output) gather(record []byte) (gathered bool, err error) {
	out.mu.Lock()
	defer out.mu.Unlock()
	if out.err != nil || out.buffer == nil {
		return false, out.err
	}
	if out.size+len(record) > len(out.buffer) {
		return false, ErrUnreadKeyUpdates
	}
	out.size += copy(out.buffer[out.size:], record)
	return true, nil
}
