package httplimit

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
)

// meteredCopies is how many large frames a Go client holds: the one in use, and the next.
const meteredCopies = 2

// meters is the memory of all Meters of a listener.
type meters struct {
	account *clientmem.Account

	mu   sync.Mutex
	used atomic.Int64 // changed under mu
}

// Meter counts the large messages that one request reads with a Go client, such as a list of dead letters. That client
// knows no budget, so its connections hold back a large frame until the process has room for it.
type Meter struct {
	all    *meters
	ctx    context.Context
	giveUp context.CancelCauseFunc
	held   int64 // guarded by all.mu
}

// NewMeter returns a meter that ends ctx with giveUp if no room comes. The caller closes it after the client.
func (s *Budget) NewMeter(ctx context.Context, giveUp context.CancelCauseFunc) *Meter {
	return &Meter{all: &s.meters, ctx: ctx, giveUp: giveUp}
}

// Close ends the context and returns the memory.
func (m *Meter) Close() {
	m.giveUp(nil)
	m.all.mu.Lock()
	defer m.all.mu.Unlock()
	m.all.used.Add(-m.held)
	m.held = 0
}

// raise increases the memory that the request holds to bytes, and reports whether there was room for that.
func (m *Meter) raise(bytes int64) bool {
	m.all.mu.Lock()
	defer m.all.mu.Unlock()
	more := bytes - m.held
	if more <= 0 {
		return true
	}
	if m.ctx.Err() != nil || !m.all.account.FitsLarge(more) {
		return false
	}
	m.held = bytes
	m.all.used.Add(more)
	return true
}

// await waits until there is memory for a large frame. After roomTimeout it cancels the request with a refusal.
func (m *Meter) await(frameSize int) error {
	for began := time.Now(); !m.raise(meteredCopies * int64(frameSize)); {
		if time.Since(began) >= roomTimeout {
			m.giveUp(m.all.account.Refuse())
		}
		m.all.account.Reclaim()
		if err := concurrent.Sleep(m.ctx, stallCheck); err != nil {
			return err
		}
	}
	memlimit.Prepare(meteredCopies * frameSize)
	return nil
}

// Wrap returns a connection to the broker whose frames are counted.
func (m *Meter) Wrap(c net.Conn) net.Conn { return &meteredConn{Conn: c, meter: m} }

// meteredConn follows the frame boundaries in the bytes that are read from it, to see each frame's size before the
// client allocates memory for the frame.
type meteredConn struct {
	net.Conn
	meter *Meter

	header protocol.Header
	filled int // bytes of header
	rest   int // bytes before the next header
}

// Read returns the header of a large frame, or of a delivery that has one, only once there is room.
func (c *meteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	// Follow the frame boundaries: rest counts the bytes until the next header, and filled those of that header that
	// have arrived.
	for b := p[:n]; len(b) > 0; {
		skipped := min(c.rest, len(b))
		copied := copy(c.header[c.filled:], b[skipped:])
		b = b[skipped+copied:]
		c.rest -= skipped
		c.filled += copied
		if c.filled < protocol.HeaderSize {
			continue
		}
		c.filled, c.rest = 0, int(c.header.FrameSize())-protocol.HeaderSize
		if c.header.Magic() == protocol.MagicDeliver {
			c.rest += int(c.header.RunBytes())
		}
		if c.rest > protocol.MaxDeliver+protocol.MaxControlFrame {
			if err := c.meter.await(c.rest); err != nil {
				return 0, err
			}
		}
	}
	return n, err
}
