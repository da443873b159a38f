package forward

import (
	"context"
	"fmt"
	"net"
	"sync"

	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
)

// A link is the connection that this node opens to one leader on behalf of one client. A handle is a partition that the
// client has open through it. A fence is a request that does nothing, and whose answer shows that the leader has
// answered everything sent before it.

// leaderLink is one client's connection to one leader.
type leaderLink struct {
	// immutable
	session *Session
	node    uint64
	dialed  chan struct{} // closed when nc or err is set
	nc      net.Conn

	// owned by the client's reader
	queue   net.Buffers // frames of the current read, in the client's input buffer
	writing net.Buffers // consumed by WriteTo; a local variable would be allocated
	queued  int         // bytes in queue
	dirty   bool        // runs were forwarded since the last fence

	write sync.Mutex // held while writing to nc
	probe probe

	// guarded by the session's mu
	err      error // why the link ended
	calls    map[uint64]func(payload []byte, err error)
	lastCall uint64
	handles  map[uint32]*Handle
	flushes  uint64 // writes of forwarded frames
	answered uint64 // flushes of which everything is known to be answered
	settles  int    // unanswered SETTLE requests
	retiring bool
	fencing  bool // see fenceUnused
}

// needed reports whether the client depends on the link: it has something open there, or may still be owed an answer.
// If such a link fails, the client's connection must be closed too. The session's mu is held.
func (l *leaderLink) needed() bool {
	return l.inUse() || l.flushes != l.answered
}

// inUse reports whether the client has a handle or a group on the link. The session's mu is held.
func (l *leaderLink) inUse() bool {
	return len(l.handles) > 0 || l.session.coordinator == l
}

// forward queues a frame of the client for the next flush, without copying it. The first frame puts the link on the
// session's list of links to flush. A frame that directly follows the previous one in the input buffer is merged with
// it, so that the write has fewer pieces.
func (l *leaderLink) forward(frame []byte) {
	l.queued += len(frame)
	n := len(l.queue)
	if n == 0 {
		l.session.queued = append(l.session.queued, l)
	} else if last := l.queue[n-1]; cap(last)-len(last) >= len(frame) && &last[:len(last)+1][len(last)] == &frame[0] {
		l.queue[n-1] = last[:len(last)+len(frame)] // adjacent in the input buffer
		return
	}
	l.queue = append(l.queue, frame)
}

// flush writes the queued frames to the leader, and closes the client's connection if that fails. It counts the flush,
// so that the link is known to owe answers, and the bytes, so that a ping behind them gets more time. It blocks while
// the leader reads nothing, which also stops this node from reading more from the client.
func (l *leaderLink) flush() {
	s := l.session
	l.write.Lock()
	s.mu.Lock()
	l.flushes++
	err := l.err
	s.mu.Unlock()
	if err == nil {
		l.probe.ahead.Add(int64(l.queued))
		l.writing = l.queue
		_, err = tlsio.WriteBuffers(l.nc, &l.writing)
	}
	l.write.Unlock()
	clear(l.queue)
	l.queue, l.queued = l.queue[:0], 0
	if err != nil {
		s.abort(l.broken(err))
	}
}

// start sends the leader a request whose response goes to done and not to the client. done is called once, also if the
// link fails, and must not block. start returns how many flushes of the client's frames preceded the request, so that
// the caller knows which ones the response follows.
func (l *leaderLink) start(op protocol.Opcode, flags uint16, handle uint32, key string, payload []byte, done func([]byte, error)) (flushes uint64) {
	s := l.session
	l.write.Lock()
	s.mu.Lock()
	err := l.err
	l.lastCall++
	id, flushes := l.lastCall, l.flushes
	if err == nil {
		l.calls[id] = done
	}
	s.mu.Unlock()
	if err != nil {
		l.write.Unlock()
		done(nil, l.broken(err))
		return flushes
	}
	l.probe.ahead.Add(int64(protocol.HeaderSize + len(key) + len(payload)))
	_, err = tlsio.Write(l.nc, appendRequest(nil, op, flags, id, handle, key, payload))
	l.write.Unlock()
	if err != nil {
		l.fail(err)
	}
	return flushes
}

// call is start that waits for the response. When ctx ends first, the leader is taken to be stuck and the link is
// closed.
func (l *leaderLink) call(ctx context.Context, op protocol.Opcode, handle uint32, key string, payload []byte) (reply []byte, flushes uint64, err error) {
	defer context.AfterFunc(ctx, func() { l.fail(ctx.Err()) })()
	done := make(chan struct{})
	flushes = l.start(op, 0, handle, key, payload, func(p []byte, e error) {
		reply, err = p, e
		close(done)
	})
	<-done
	return reply, flushes, err
}

// broken is the error of requests on a link that ended.
func (l *leaderLink) broken(cause error) error {
	return &protocol.Error{Code: protocol.NotLeader, Detail: fmt.Sprintf("the connection to node %016x ended: %v", l.node, cause)}
}

// fail ends the link, and fails the requests that wait for a response on it. If the client depends on the link, its
// connection is closed too. Unless this is an orderly close, the link is reset so that unsent frames are discarded,
// because the client will repeat them another way. Only the first call has an effect.
func (l *leaderLink) fail(cause error) {
	s := l.session
	s.mu.Lock()
	if l.err != nil {
		s.mu.Unlock()
		return
	}
	l.err = cause
	// A client connection that is already closing is not aborted, because it still sends what is pending.
	calls, needed := l.calls, l.needed() && !s.closed
	l.calls = nil
	delete(s.links, l.node)
	abandoned := cause != net.ErrClosed || s.aborted.Load() // the client repeats its requests another way
	s.mu.Unlock()
	if l.nc != nil {
		if abandoned {
			netutil.ResetOnClose(l.nc)
		}
		hangUp(l.nc)
	}
	if needed {
		s.abort(l.broken(cause))
	}
	for _, done := range calls {
		done(nil, unanswered{l.broken(cause)})
	}
}

// unanswered is the error of a request that was sent before its link ended, and may have taken effect.
type unanswered struct{ error }

func (u unanswered) Unwrap() error { return u.error }

// hangUp closes a connection without waiting for the other side, which closing a TLS connection would.
func hangUp(nc net.Conn) {
	if encrypted, ok := nc.(interface{ NetConn() net.Conn }); ok {
		nc = encrypted.NetConn()
	}
	nc.Close()
}
