package forward

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// downstream copies what a leader sends to the client. It follows the frame boundaries without buffering frames, so
// a run of any size passes through one input buffer. While a frame is partly written it keeps the client's write side.
type downstream struct {
	link *leaderLink

	rest     uint64 // bytes of the current frame and its run that have not arrived
	holding  bool   // it owns the client's write side
	captured []byte // the response to a request of the session itself, while it arrives; nil = the frame is forwarded
}

// read is the link's reading goroutine: it passes what the leader sends on to the client until the link ends, and then
// fails the link. If the link ends in the middle of a frame, the client's connection is closed too, because its stream
// cannot continue. Meanwhile it tells the probe of all input, and of time spent writing to the client, so that neither
// is taken for the leader's silence.
func (l *leaderLink) read() {
	d := downstream{link: l}
	err := l.session.router.pipe(l.nc, func(b []byte) (int, error) {
		l.probe.received()
		l.probe.forwarding.Store(true)
		defer l.probe.forwarding.Store(false)
		return d.take(b)
	})
	if d.holding {
		l.session.abort(l.broken(err)) // the client has part of a frame
		l.session.client.Release()
	}
	l.fail(err)
}

// take is given the bytes that have arrived from the leader. It writes the client's frames through, and keeps the
// responses to the session's own requests. It returns how many bytes it has used, which is all but an incomplete
// header.
func (d *downstream) take(b []byte) (int, error) {
	// b[unsent:pos] has been examined and is still to be forwarded. Its whole frames end at boundary.
	pos, unsent, boundary := 0, 0, 0
	for pos < len(b) {
		// d.rest is what remains of the current frame, so at 0 the next frame begins.
		if d.rest == 0 {
			if len(b)-pos < protocol.HeaderSize {
				break
			}
			own, err := d.begin(b[pos:])
			if err != nil {
				return 0, errors.Join(err, d.send(b[unsent:pos], true))
			}
			// The frame is for the session itself. Forward what precedes it, and then capture it.
			if own {
				if err := d.send(b[unsent:pos], true); err != nil {
					return 0, err
				}
				d.captured = make([]byte, 0, d.rest)
			}
		}
		n := int(min(d.rest, uint64(len(b)-pos)))
		d.rest -= uint64(n)
		pos += n
		if d.captured != nil {
			d.capture(b[pos-n : pos])
			unsent = pos
		}
		if d.rest == 0 || d.captured != nil {
			boundary = pos
		}
	}
	// Forward the whole frames, and then the beginning of an incomplete one.
	if err := d.send(b[unsent:boundary], true); err != nil {
		return 0, err
	}
	return pos, d.send(b[boundary:pos], false)
}

// begin examines the header of the next frame from the leader, and notes what the session must know of it. own is true
// if the frame answers a request or ping of the session itself, and so must not reach the client.
func (d *downstream) begin(b []byte) (own bool, err error) {
	size, err := protocol.Bounds{}.Size(b)
	if err != nil {
		return false, err
	}
	d.rest = uint64(size)
	l, h := d.link, protocol.HeaderOf(b)
	if !l.probe.used.Load() && !isKeepAlive(h) { // an idle link is pinged less often
		l.probe.used.Store(true)
	}
	switch h.Magic() {
	case protocol.MagicDeliver:
		d.rest += uint64(h.RunBytes())
		if h.DeliverFlags()&protocol.DeliverDone != 0 {
			l.session.completed(l, h.Subscription())
		}
	case protocol.MagicResponse:
		if nodeop.OnLink(h.Opcode()) || h.Opcode() == protocol.OpCommit {
			return true, nil
		}
		l.session.responded(l, h)
	case protocol.MagicPong: // it answers a ping of this node, not of the client
		return true, nil
	case protocol.MagicGoAway:
		// The leader is closing the link. A client that does not depend on the link need not know.
		l.session.mu.Lock()
		needed := l.needed()
		l.session.mu.Unlock()
		if !needed {
			return false, fmt.Errorf("closed with %s", h.GoAwayStatus().Name())
		}
		h.SetOffset(l.session.client.LastRun()) // the client must learn its last run that this node accepted
	case protocol.MagicData:
		return false, fmt.Errorf("%v frame outside a run", h.Magic())
	}
	return false, nil
}

// capture collects the bytes b of a frame that is meant for this node and not for the client. Once the frame is whole,
// a response goes to the function that waits for it. A pong is dropped, since its arrival was all that mattered.
func (d *downstream) capture(b []byte) {
	d.captured = append(d.captured, b...)
	if d.rest > 0 {
		return
	}
	l, h := d.link, protocol.HeaderOf(d.captured)
	payload := d.captured[protocol.HeaderSize+int(h.KeySize()):]
	d.captured = nil
	if h.Magic() == protocol.MagicPong {
		return
	}
	l.session.mu.Lock()
	done := l.calls[h.Correlation()]
	delete(l.calls, h.Correlation())
	l.session.mu.Unlock()
	if done != nil {
		done(payload, refusal(h.Status(), payload))
	}
}

// send writes bytes from the leader to the client. whole says that b ends at a frame boundary; until then send keeps
// the client's write side, so that no other frame is written into the middle of this one. Once the client's connection
// takes nothing more, the bytes are discarded.
func (d *downstream) send(b []byte, whole bool) (err error) {
	if len(b) == 0 {
		return nil
	}
	s := d.link.session
	if !d.holding {
		if d.holding = s.client.Acquire(); !d.holding {
			return nil
		}
	}
	s.router.forwarded.Add(uint64(len(b)))
	if err = s.client.Write(b); err != nil {
		s.client.Abort(err)
	}
	if whole {
		d.holding = false
		s.client.Release()
	}
	return err
}
