package peer

import (
	"io"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// notConnected is the id of a PONG whose sender has no working session to the node that pinged it. Otherwise the id is 0.
const notConnected = 1

// answers sends the PONGs to one node. Each says whether this node's own session to that node works, so that a link
// which works in only one direction counts as down at both ends.
//
// Ownership: safe for concurrent use. The zero value is ready.
type answers struct {
	mu        sync.Mutex // held while sending, so that the last PONG is true
	connected bool       // this node's session to that node works
	control   *sender    // of that node's control connection; nil until it has pinged
}

// setConnected records whether this node's own session to the other node works. A change is sent at once in an extra
// PONG, so that the other node need not wait for its next ping to learn of it.
func (a *answers) setConnected(connected bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	changed := a.connected != connected
	a.connected = connected
	if changed && a.control != nil {
		a.put(a.control)
	}
}

func (a *answers) isConnected() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.connected
}

// pong answers a ping that arrived on a connection with the purpose p. It remembers the control connection, so that
// setConnected can send an extra PONG on it.
func (a *answers) pong(out *sender, p purpose) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if p == forControl {
		a.control = out
	}
	a.put(out)
}

// put queues a PONG whose ID says whether this node's own session to the other node works. The caller holds mu.
func (a *answers) put(out *sender) {
	var id uint64
	if !a.connected {
		id = notConnected
	}
	var h protocol.Header
	h.PutPing(protocol.MagicPong, 0, id)
	out.put(h, Message{}) // a full queue has other bytes for the node
}

// ponger reads an accepted connection. Pings can wait behind megabytes of frames, so it also sends a PONG now and then
// while bytes keep arriving. That lets the dialer tell a slow path from a stalled one.
type ponger struct {
	from     io.Reader
	send     func()
	interval time.Duration
	last     time.Time // of the last PONG; zero until the first ping has arrived whole
}

// Read also sends a PONG if more than a bare ping has arrived and the last PONG is older than the interval.
func (p *ponger) Read(b []byte) (int, error) {
	n, err := p.from.Read(b)
	if n > protocol.HeaderSize && !p.last.IsZero() && time.Since(p.last) > p.interval {
		p.pong()
	}
	return n, err
}

func (p *ponger) pong() {
	p.send()
	p.last = time.Now()
}
