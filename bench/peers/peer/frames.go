package peer

import (
	"errors"
	"io"
	"net"
)

// gathered sends batches of 1,000 messages, the fastest method for a synchronous client.
func gathered(p Batcher, id int) (send func([][]byte) error, flush func() error, err error) {
	publish, err := p.Batch(id)
	var held [][]byte
	flush = func() error {
		if len(held) == 0 {
			return nil
		}
		defer func() { held = held[:0] }()
		return publish(held)
	}
	return func(messages [][]byte) error {
		if held = append(held, messages...); len(held) < 1000 {
			return nil
		}
		return flush()
	}, flush, err
}

// flight is a connection that pipelines frames, up to a window.
type flight struct {
	conn    net.Conn
	places  chan struct{} // one for each frame that is not answered
	stopped chan struct{}
	err     error // set before stopped is closed
}

// window is how many frames may be unanswered.
const window = 64

// newFlight reads responses of size bytes from conn, and validates each with check.
func newFlight(conn net.Conn, size int, check func([]byte) error) *flight {
	f := &flight{conn: conn, places: make(chan struct{}, window), stopped: make(chan struct{})}
	go func() {
		defer close(f.stopped)
		answer := make([]byte, size)
		for {
			if _, f.err = io.ReadFull(conn, answer); f.err != nil {
				return
			}
			if f.err = check(answer); f.err != nil {
				return
			}
			<-f.places
		}
	}()
	return f
}

// send sends a frame when the window has room.
func (f *flight) send(frame []byte) error {
	select {
	case f.places <- struct{}{}:
	case <-f.stopped:
		return f.err
	}
	_, err := f.conn.Write(frame)
	return err
}

// flush waits for all responses by acquiring the whole window.
func (f *flight) flush() error {
	for range window {
		select {
		case f.places <- struct{}{}:
		case <-f.stopped:
			return errors.Join(f.err, net.ErrClosed)
		}
	}
	for range window {
		<-f.places
	}
	return nil
}
