package socket

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/tlsio"
)

// maxUnsent limits the encrypted bytes that wait for a full socket: one record of data, and replies to key updates.
const maxUnsent = 2 * tlsio.MaxRecord

// progressBytes is the most that WriteBatch waits for before it reports progress.
const progressBytes = 64 << 10

// nonblockingConn is a connection that can be read and written without waiting.
type nonblockingConn interface {
	net.Conn
	PollSource
	WriteNow(p []byte) (int, error)
}

// tlsTransport is the socket that tlsio uses. After the handshake its Write never waits, because a read of
// crypto/tls can write too: an alert, or the reply to a key update.
type tlsTransport struct {
	nonblockingConn
	established atomic.Bool // the handshake is complete
	progress    func()      // see TLSConn.OnProgress

	// owned by the reader
	noWait  bool // Read returns tlsio.NoInputError instead of waiting
	drained bool // the last read emptied the socket, so another without waiting would be a wasted system call
	quota   int  // encrypted bytes after which Read takes no more without waiting

	mu     sync.Mutex // never held while waiting for the peer
	unsent []byte     // what the socket has not accepted yet
}

// Read gives crypto/tls its input. With noWait it never blocks and reads at most quota bytes. If there is no input, it
// returns tlsio.NoInputError, after which the read can be tried again.
func (t *tlsTransport) Read(p []byte) (n int, err error) {
	switch {
	case !t.noWait:
		n, err = t.nonblockingConn.Read(p)
	case !t.drained && t.quota > 0:
		p = p[:min(len(p), t.quota)]
		n, err = t.ReadNow(p)
		t.quota -= n
	}
	t.drained = n < len(p)
	if n == 0 && err == nil {
		return 0, tlsio.NoInputError{}
	}
	return n, err
}

// Write takes encrypted bytes from crypto/tls. After the handshake it never waits: it keeps what the socket does not
// accept for flush, because crypto/tls cannot continue after any write error. It fails if more than maxUnsent piles up,
// which means that the peer asks for key updates without reading the replies.
func (t *tlsTransport) Write(p []byte) (sent int, err error) {
	if !t.established.Load() {
		return t.nonblockingConn.Write(p)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.unsent) == 0 {
		sent, err = t.WriteNow(p)
	} else if len(t.unsent)+len(p) > maxUnsent {
		err = tlsio.ErrUnreadKeyUpdates
	}
	if err != nil {
		return sent, err
	}
	t.unsent = append(t.unsent, p[sent:]...)
	return len(p), nil
}

// WriteBatch implements tlsio.BatchWriter: it sends encrypted records after any unsent bytes, and waits for the peer.
// It waits for at most progressBytes at a time and reports each advance, so that a slow client is not taken for a
// stalled one.
func (t *tlsTransport) WriteBatch(records []byte) error {
	if err := t.flush(); err != nil {
		return err
	}
	for len(records) > 0 {
		n, err := t.WriteNow(records)
		if n == 0 && err == nil {
			n, err = t.nonblockingConn.Write(records[:min(len(records), progressBytes)])
		}
		if err != nil {
			return err
		}
		records = records[n:]
		t.progress()
	}
	return nil
}

func (t *tlsTransport) hasUnsent() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.unsent) > 0
}

// flush waits until the socket has accepted unsent. The bytes stay there meanwhile, so that no Write overtakes them.
func (t *tlsTransport) flush() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for len(t.unsent) > 0 {
		unsent := t.unsent
		t.mu.Unlock()
		n, err := t.nonblockingConn.Write(unsent)
		t.mu.Lock()
		t.unsent = t.unsent[n:]
		if err != nil {
			return err
		}
	}
	t.unsent = nil
	return nil
}

// SetWriteDeadline does nothing. crypto/tls lets the deadline expire after its close alert, which may still be unsent.
func (t *tlsTransport) SetWriteDeadline(time.Time) error { return nil }
