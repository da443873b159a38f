package peer

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
)

// maxCalls is how many calls of one node are handled at a time. Further ones are refused with THROTTLED.
const maxCalls = 4096

// caller matches replies to the calls of one session.
type caller struct {
	out *sender

	mu      sync.Mutex
	last    uint64
	waiting map[uint64]chan<- result
}

type result struct {
	reply []byte
	err   error
}

// Call sends a request and waits for the reply. The handler's context has the deadline of ctx. A call to this node
// runs the handler directly. Before Start, while handlers are still being added, this node is unreachable too.
//
// Errors: the handler's, as a *protocol.Error; ErrUnreachable; ErrLost; protocol.Throttled; that of ctx.
func (n *Net) Call(ctx context.Context, to meta.NodeID, op Op, request []byte) ([]byte, error) {
	if len(request) > MaxMessage {
		return nil, tooLarge(len(request))
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	request = bytes.Clone(request) // the call may return while the request is still queued
	if to == n.options.Self && n.started.Load() {
		return n.handle(ctx, to, op, request)
	}
	s := n.session(to)
	if s == nil {
		return nil, unreachable(to)
	}
	var timeout uint32
	if deadline, ok := ctx.Deadline(); ok {
		timeout = uint32(min(max(time.Until(deadline).Milliseconds()+1, 1), math.MaxUint32))
	}
	done := make(chan result, 1)
	id := s.calls.add(done)
	defer s.calls.take(id)
	var h protocol.Header
	h.PutRequest(op, 0, timeout, id, 0, 0, len(request))
	if !s.calls.out.put(h, Message{Body: request}) {
		return nil, unreachable(to)
	}
	select {
	case r := <-done:
		return r.reply, r.err
	case <-s.life.Done():
		return nil, fmt.Errorf("node %s: %w", to, ErrLost)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// handle runs the handler that is registered for an opcode. Without one it returns protocol.Unsupported, by which a
// caller with a newer release learns that this node lacks the feature.
func (n *Net) handle(ctx context.Context, from meta.NodeID, op Op, request []byte) ([]byte, error) {
	h := n.handlers[op]
	if h == nil {
		return nil, &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("node %s does not serve opcode 0x%02x", n.options.Self, uint16(op))}
	}
	return h(ctx, from, request)
}

// add registers a call that waits for its reply on done, and returns the ID that the request must carry.
func (c *caller) add(done chan<- result) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waiting == nil {
		c.waiting = map[uint64]chan<- result{}
	}
	c.last++
	c.waiting[c.last] = done
	return c.last
}

// take removes a call and returns its channel, or nil if it was removed before.
func (c *caller) take(id uint64) chan<- result {
	c.mu.Lock()
	defer c.mu.Unlock()
	done := c.waiting[id]
	delete(c.waiting, id)
	return done
}

// complete passes a received response to the call that waits for it, and drops the response if that call has given up.
// The payload is copied, because the connection's reader reuses its buffer.
func (c *caller) complete(f frame) {
	done := c.take(f.Correlation())
	if done == nil {
		return
	}
	if err := f.err(); err != nil {
		done <- result{err: err}
	} else {
		done <- result{reply: bytes.Clone(f.payload)}
	}
}
