package wire

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/millrace-mq/millrace/internal/protocol/operation"
	"github.com/millrace-mq/millrace/protocol"
)

// Link is the connection that producers and requests share. It reconnects until Close.
//
// Ownership: safe for concurrent use.
type Link struct {
	// immutable
	peer *Peer
	wg   sync.WaitGroup // the goroutines of reconnectLoop, routingLoop and keepDirect

	// guarded by mu
	mu    sync.Mutex
	conn  *Conn         // nil = not connected
	up    chan struct{} // closed while conn is set
	last  error         // why there is no connection
	lines map[Line]struct{}
	routingState
}

// Link connects for the first time; after that the link reconnects by itself.
//
// Errors: those of Connect.
func (p *Peer) Link(ctx context.Context) (*Link, error) {
	c, err := p.Connect(ctx, nil)
	if err != nil {
		return nil, err
	}
	l := &Link{peer: p, up: make(chan struct{}), lines: make(map[Line]struct{})}
	l.wg.Add(1)
	l.attach(c)
	go l.reconnectLoop(c)
	return l, nil
}

// Close closes the link and waits for its goroutines. Call Peer.Close first.
func (l *Link) Close() {
	l.mu.Lock()
	c := l.conn
	l.mu.Unlock()
	if c != nil {
		c.Fail(ErrClosed)
	}
	l.wg.Wait()
}

// reconnectLoop replaces the shared connection whenever it ends, until Close.
func (l *Link) reconnectLoop(c *Conn) {
	defer l.wg.Done()
	pause := l.peer.NewBackoff()
	for {
		since := l.peer.Now()
		err := c.Join()
		l.failIdleConns(c)
		l.detach(c, err)
		useful := l.peer.BackoffHigh // a connection that lasts this long resets the backoff
		if c.replaceable() {
			useful = min(useful, 2*l.peer.BackoffLow) // the failure of one node says little about the next
		}
		if l.peer.Now()-since > int64(useful) {
			pause.Reset()
		}
		for {
			if l.peer.Life.Err() != nil {
				return
			}
			d := pause.Next()
			l.peer.Report(err, d)
			if !l.peer.Pause(l.peer.Life, d) {
				return
			}
			if c, err = l.peer.Connect(l.peer.Life, nil); err == nil {
				break
			}
			l.mu.Lock()
			l.last = err
			if Hopeless(err) { // wake the callers of Conn, so that they fail now
				close(l.up)
				l.up = make(chan struct{})
			}
			l.mu.Unlock()
		}
		l.attach(c)
		if l.peer.Life.Err() != nil { // Close ran while there was no connection to close
			c.Fail(ErrClosed)
		}
	}
}

// attach makes c the shared connection.
func (l *Link) attach(c *Conn) {
	l.mu.Lock()
	l.conn, l.last = c, nil
	close(l.up)
	l.startRouting(c)
	lines := l.allLines()
	l.mu.Unlock()
	l.peer.Greeted(c)
	for _, line := range lines {
		line.Rerouted()
	}
}

// detach clears the shared connection after it was joined, and notifies the lines.
func (l *Link) detach(c *Conn, err error) {
	l.mu.Lock()
	l.conn, l.last, l.up = nil, err, make(chan struct{})
	lines := l.allLines()
	l.mu.Unlock()
	for _, line := range lines {
		line.Lost(c, err)
	}
}

// allLines lists the lines. The caller holds mu.
func (l *Link) allLines() (lines []Line) {
	for line := range l.lines {
		lines = append(lines, line)
	}
	return lines
}

// Add registers a line. Its Rerouted is called now, and whenever connections or routes change.
func (l *Link) Add(line Line) {
	l.mu.Lock()
	l.lines[line] = struct{}{}
	l.mu.Unlock()
	line.Rerouted()
}

// Remove unregisters a line.
func (l *Link) Remove(line Line) {
	l.mu.Lock()
	delete(l.lines, line)
	l.mu.Unlock()
}

// Trouble returns why there is no connection, or nil while there is one.
func (l *Link) Trouble() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last
}

// Conn waits for the shared connection.
//
// Errors: the context's, with the last connection error; a permanent refusal by the broker; ErrClosed.
func (l *Link) Conn(ctx context.Context) (*Conn, error) {
	for {
		l.mu.Lock()
		c, up, last := l.conn, l.up, l.last
		l.mu.Unlock()
		if l.peer.Life.Err() != nil {
			return nil, ErrClosed
		}
		if c != nil {
			return c, nil
		}
		if Hopeless(last) {
			return nil, last
		}
		select {
		case <-up:
		case <-l.peer.Life.Done():
			return nil, ErrClosed
		case <-ctx.Done():
			return nil, contextError(ctx, l.Trouble())
		}
	}
}

// contextError returns the error of ctx, together with the last error before it ended.
func contextError(ctx context.Context, last error) error {
	if last == nil {
		return ctx.Err()
	}
	return fmt.Errorf("%w (last: %w)", ctx.Err(), last)
}

// withDoubt is the error of a request that ended with err, after an attempt that ended with earlier.
func withDoubt(earlier, err error) error {
	if !errors.Is(earlier, protocol.UnknownOutcome) {
		return err
	}
	return fmt.Errorf("%w; then: %w", earlier, err)
}

// hasEffect reports whether a repeatable request changes state, so that an unknown outcome must be reported.
func hasEffect(op protocol.Opcode) bool {
	row := operation.Of(op)
	return row.RepeatableWrite() || row.Audit == operation.Changes || op == protocol.OpSubscriptionCreate
}

// Request sends a request and returns the response, within ctx and RequestTimeout. It retries after a retriable
// refusal, and after a lost connection if the request is safe to repeat. flags are specific to the opcode. The
// creation of a topic returns NO_SPACE at once, because a full disk usually needs an operator.
//
// Errors: the broker's refusal; UnknownOutcome when the connection ended and a repeat could do harm,
// and beside any other error after an attempt of a repeatable write may have taken effect; those of Conn.
func (l *Link) Request(ctx context.Context, op protocol.Opcode, flags uint16, topic string, payload []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, l.peer.RequestTimeout)
	defer cancel()
	pause := l.peer.NewBackoff()
	var last error
	for {
		c, done, err := l.connFor(ctx, op)
		if err != nil {
			return nil, fmt.Errorf("client: %v: %w", op, withDoubt(last, err))
		}
		k := NewCall()
		k.Flags = flags
		reply, pauseFor, err := c.Start(k, op, 0, topic, payload).Wait(ctx)
		done()
		switch {
		case err == nil:
			return reply, nil
		case ctx.Err() != nil:
			return nil, fmt.Errorf("client: %v: %w", op, contextError(ctx, last))
		case errors.Is(err, ErrDisconnected) && k.Sent() && !operation.Of(op).Repeatable(flags):
			return nil, fmt.Errorf("client: %v: %w: %w", op, protocol.UnknownOutcome, err)
		case errors.Is(err, ErrDisconnected) && k.Sent() && hasEffect(op):
			err = fmt.Errorf("%w: %w", protocol.UnknownOutcome, err)
		case operation.Of(op).RepeatableWrite() && errors.Is(err, protocol.UnknownOutcome):
		case !Retriable(err), op == protocol.OpTopicCreate && errors.Is(err, protocol.NoSpace):
			return nil, fmt.Errorf("client: %v: %w", op, withDoubt(last, err))
		}
		if !errors.Is(last, protocol.UnknownOutcome) { // a later refusal does not mean that the request had no effect
			last = err
		}
		if !l.peer.Pause(ctx, max(pauseFor, pause.Next())) {
			if l.peer.Life.Err() != nil {
				return nil, withDoubt(last, ErrClosed)
			}
			return nil, fmt.Errorf("client: %v: %w", op, contextError(ctx, last))
		}
	}
}
