package session

import (
	"io"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// authenticates reports whether a frame is of AUTH.
func authenticates(frame []byte, as protocol.Magic) bool {
	h := protocol.HeaderOf(frame)
	return h.Magic() == as && h.Opcode() == protocol.OpAuth
}

// login replaces the recorded authentication, once per connection. Sessions contain no tokens or proofs, and a proof is
// valid for only one exchange. The responses are excluded from the comparison.
func (p *player) login(w *connection) error {
	if w.loginTried {
		return nil
	}
	w.loginTried = true
	if p.o.Login == nil {
		return &protocol.Error{Code: protocol.Unauthenticated, Detail: "the recorded clients authenticated"}
	}
	return p.o.Login(w.conn, protocol.NewReader(&answers{from: w.auth, patience: p.o.Patience}))
}

// answers reads the frames that the connection's reader forwards.
type answers struct {
	from     <-chan []byte
	patience time.Duration
	rest     []byte
}

// Read waits for a frame.
func (a *answers) Read(b []byte) (int, error) {
	if len(a.rest) == 0 {
		timer := time.NewTimer(a.patience)
		defer timer.Stop()
		select {
		case frame, open := <-a.from:
			if !open {
				return 0, io.ErrUnexpectedEOF
			}
			a.rest = frame
		case <-timer.C:
			return 0, &protocol.Error{Code: protocol.Timeout, Detail: "no response to AUTH"}
		}
	}
	n := copy(b, a.rest)
	a.rest = a.rest[n:]
	return n, nil
}
