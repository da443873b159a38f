package socket

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/tlsio"
)

// TLSConn is the server side of a TLS connection that can also be read and written without waiting. It is a PollSource.
// HandshakeContext must succeed first. Write deadlines have no effect.
//
// Ownership: one goroutine at a time reads or adds it to a Set, and one at a time writes.
type TLSConn struct {
	*tls.Conn
	transport tlsTransport
	ready     atomic.Pointer[func()] // see Notify

	readErr   error // owned by the reader; ends the input. crypto/tls reports some errors only once.
	encrypted int   // owned by the writer; bytes at the start of the next write that are in transport.unsent already
}

// TLSServer is tlsio.Server. It returns a *TLSConn if nc can be used without waiting, and otherwise a *tls.Conn.
func TLSServer(nc net.Conn, config *tls.Config, budget tlsio.Budget) net.Conn {
	socket, ok := nc.(nonblockingConn)
	if !ok {
		return tlsio.Server(nc, config, budget)
	}
	c := &TLSConn{transport: tlsTransport{nonblockingConn: socket, progress: func() {}}}
	c.Conn = tlsio.Server(&c.transport, config, budget)
	return c
}

// NetConn returns the connection below TLS.
func (c *TLSConn) NetConn() net.Conn { return c.transport.nonblockingConn }

// OnProgress sets a function that Write calls when the peer has accepted a part. Call it before the first write.
func (c *TLSConn) OnProgress(progress func()) { c.transport.progress = progress }

// HandshakeContext runs the TLS handshake. After it has succeeded, the transport's writes no longer wait for the peer.
func (c *TLSConn) HandshakeContext(ctx context.Context) error {
	err := c.Conn.HandshakeContext(ctx)
	c.transport.established.Store(err == nil)
	return err
}

// Read is that of tls.Conn, but also returns an error that ReadNow has met.
func (c *TLSConn) Read(p []byte) (int, error) {
	if c.readErr != nil {
		return 0, c.readErr
	}
	return c.Conn.Read(p)
}

// ReadNow implements PollSource. It decrypts as many complete records as fit into p. It also limits the encrypted bytes
// that it reads, because tiny records, padding and key updates take time and hardly fill p.
func (c *TLSConn) ReadNow(p []byte) (int, error) {
	total := 0
	c.transport.noWait, c.transport.quota = true, len(p)+tlsio.MaxRecord
	for total < len(p) && c.readErr == nil {
		n, err := c.Conn.Read(p[total:])
		total += n
		if errors.Is(err, tlsio.NoInputError{}) {
			break
		}
		c.readErr = err
	}
	c.transport.noWait, c.transport.drained = false, false
	if total == 0 && c.readErr != nil {
		return 0, c.readErr
	}
	// Announce another read if input may be left, or an error has yet to be returned.
	if total == len(p) || c.readErr != nil || c.transport.quota <= 0 {
		c.announce()
	}
	return total, nil
}

// Notify implements PollSource. It also calls a new ready function at once, because crypto/tls may already hold input that
// the socket will not signal.
func (c *TLSConn) Notify(ready func()) {
	c.transport.Notify(ready)
	if ready == nil {
		c.ready.Store(nil)
		return
	}
	c.ready.Store(&ready)
	c.transport.drained = false
	c.announce()
}

// announce tells the Set that watches the connection to read again, because crypto/tls or tlsio may hold input that the
// socket does not signal.
func (c *TLSConn) announce() {
	if ready := c.ready.Load(); ready != nil {
		(*ready)()
	}
}

// WriteNow writes as much of p as the socket accepts without waiting, and returns that count. The caller must pass
// the rest to Write next, because its first record may be partly sent.
func (c *TLSConn) WriteNow(p []byte) (int, error) {
	sent := 0
	for sent < len(p) && c.encrypted == 0 {
		n, err := c.Conn.Write(p[sent:min(sent+tlsio.MaxRecord, len(p))])
		if err != nil {
			return sent, err
		}
		if c.transport.hasUnsent() {
			c.encrypted = n
		} else {
			sent += n
		}
	}
	return sent, nil
}

// Write encrypts and sends all of p, and waits for the peer without holding a lock of crypto/tls. A large write is sent
// as batches of records if tlsio can gather them. Otherwise it writes with WriteNow, and flushes whenever the socket is
// full. The first c.encrypted bytes of p were already encrypted by an earlier WriteNow, and only need that flush.
func (c *TLSConn) Write(p []byte) (int, error) {
	sent := 0
	for {
		if c.encrypted == 0 && len(p)-sent > tlsio.MaxRecord {
			if batch := tlsio.Begin(c.Conn); batch.Gathers() {
				n, err := batch.Write(c.Conn, p[sent:])
				return sent + n, cmp.Or(err, batch.End())
			}
		}
		n, err := c.WriteNow(p[sent:])
		sent += n
		if err != nil || sent == len(p) {
			return sent, err
		}
		if err := c.transport.flush(); err != nil {
			return sent, err
		}
		c.transport.progress()
		n = min(c.encrypted, len(p)-sent)
		c.encrypted -= n
		sent += n
	}
}

// CloseWrite sends the close alert. It waits like Write.
func (c *TLSConn) CloseWrite() error {
	if err := c.Conn.CloseWrite(); err != nil {
		return err
	}
	return c.transport.flush()
}

// socketOf returns the source that receives the bytes of src from the network.
func socketOf(src PollSource) PollSource {
	if c, ok := src.(*TLSConn); ok {
		return c.transport.nonblockingConn
	}
	return src
}
