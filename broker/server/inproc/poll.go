package inproc

import "net"

// This file lets a publish loop serve the server's end of a pipe.

// maxJoined is the most bytes that WriteBuffers makes one write of. The reader of a larger one would have to move the
// part of a run with which each of its reads ends.
const maxJoined = 64 << 10

// ReadNow implements socket.PollSource.
func (p *Pipe) ReadNow(b []byte) (int, error) { return p.read(b, false) }

// Notify implements socket.PollSource.
func (p *Pipe) Notify(ready func()) { p.in.change(func() { p.in.ready = ready }) }

// announce calls the function of Notify if a read would not wait; mu is held.
func (s *stream) announce() {
	if s.ready == nil {
		return
	}
	if s.taken < len(s.buffer) || s.lent.open() || s.writer.closed || s.reader.err() != nil {
		s.ready()
	}
}

// WriteBuffers is parts.WriteTo, but the reader gets small parts all at once, and so appends their runs in one pass.
func (p *Pipe) WriteBuffers(parts *net.Buffers) (int64, error) {
	size := sizeOf(*parts)
	if size > maxJoined {
		return parts.WriteTo(p)
	}
	if p.TryWrite(*parts...) {
		return int64(size), nil
	}
	n, err := p.WriteFrom(size, func(b []byte, _ int) error {
		_, _ = parts.Read(b) // it fills b, and reports only that the parts have ended
		return nil
	})
	return int64(n), err
}

func sizeOf(parts [][]byte) (size int) {
	for _, part := range parts {
		size += len(part)
	}
	return size
}
