package peer

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/server/socket"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Message is a one-way message. The receiver gets Head, and as its body Body followed by the file range.
type Message struct {
	Head []byte // copied by Send
	Body []byte // not modified until Done is called

	// File is sent from Pos for Size bytes, by sendfile where the connection allows it. A file that has become
	// shorter breaks the connection.
	File      vfs.File
	Pos, Size int64

	// Done, if not nil, is called once Body and File are no longer needed, also when Send returns false. It must
	// not block.
	Done func()

	// Corked lets the message wait for Net.Flush, or for the next message that is not corked.
	Corked bool
}

func (m *Message) done() {
	if m.Done != nil {
		m.Done()
	}
}

// Sizes in bytes.
const (
	maxQueued   = 64 << 20 // a connection's queue takes no further message beyond it
	inlineBelow = 2 << 10  // a smaller body is copied next to its header
	sendfileMin = 32 << 10 // a smaller file range is read and written with its neighbors
	copyChunk   = 256 << 10
)

// batch is the frames that the writing goroutine takes from the queue at once.
type batch struct {
	inline []byte     // headers, heads and small bodies
	large  []attached // the rest
}

// attached is a body that follows inline[:at].
type attached struct {
	at int
	Message
}

// sender queues frames for a connection and writes them from one goroutine.
type sender struct {
	nc   net.Conn
	wake chan struct{} // capacity 1

	corked atomic.Bool // next may hold frames for which run was not woken

	mu     sync.Mutex
	next   batch
	queued int64 // bytes in next and in the batch being written
	closed bool

	// owned by run
	sock    socket.Socket
	clock   atomic.Int64 // sock requires one; stalls are detected by pings
	wide    atomic.Int64
	vector  [][]byte
	writing net.Buffers
	scratch []byte
	counts  *counters
}

func newSender(nc net.Conn, counts *counters, log *slog.Logger) *sender {
	s := &sender{nc: nc, wake: make(chan struct{}, 1), counts: counts}
	s.clock.Store(1)
	s.sock.Init(nc, socket.Options{Clock: &s.clock, Out: &counts.sent, Sendfile: &counts.sendfile, Wide: &s.wide, Log: func() *slog.Logger { return log }})
	return s
}

// put queues a frame for run to write. A small body is copied and released at once, and a large one is referenced until
// it is written. It returns false when the connection is closed or its queue is full.
func (s *sender) put(h protocol.Header, m Message) bool {
	s.mu.Lock()
	if s.closed || s.queued > maxQueued {
		s.mu.Unlock()
		m.done()
		return false
	}
	s.queued += int64(h.FrameSize())
	b := &s.next
	b.inline = append(append(b.inline, h[:]...), m.Head...)
	copied := m.Size == 0 && len(m.Body) < inlineBelow
	if copied {
		b.inline = append(b.inline, m.Body...)
	} else {
		b.large = append(b.large, attached{len(b.inline), m})
	}
	s.mu.Unlock()
	if copied {
		m.done()
	}
	if m.Corked { // a corked message waits for Net.Flush or the next uncorked one, so that they share a write
		s.corked.Store(true)
	} else {
		concurrent.Wake(s.wake)
	}
	return true
}

// uncork wakes the writing goroutine if corked messages are queued, for which put did not wake it.
func (s *sender) uncork() {
	if s.corked.Swap(false) {
		concurrent.Wake(s.wake)
	}
}

// run is the goroutine that writes the queued frames, until ctx ends or a write fails. It takes everything that is
// queued at once, so that frames share a system call, and swaps two batches to reuse their memory. At the end it closes
// the queue and releases the messages that were not sent.
func (s *sender) run(ctx context.Context) (err error) {
	var b batch
	for err == nil {
		select {
		case <-s.wake:
		case <-ctx.Done():
			err = context.Cause(ctx)
			continue
		}
		s.mu.Lock()
		b, s.next = s.next, b
		size := s.queued
		s.mu.Unlock()
		err = s.write(&b)
		b.release()
		s.mu.Lock()
		s.queued -= size
		s.mu.Unlock()
	}
	s.mu.Lock()
	b, s.next, s.closed = s.next, batch{}, true
	s.mu.Unlock()
	b.release()
	return err
}

// release tells the owners of the batch's large messages that their bodies are no longer needed, and empties the batch
// for reuse. A buffer that has grown beyond keptBuffer is dropped, so that one burst does not hold memory for good.
func (b *batch) release() {
	for i := range b.large {
		b.large[i].done()
	}
	clear(b.large)
	b.inline, b.large = b.inline[:0], b.large[:0]
	if cap(b.inline) > keptBuffer {
		b.inline = nil
	}
}

// write sends a batch in order: the inline bytes, with each large body at its position between them.
func (s *sender) write(b *batch) error {
	from := 0
	for i := range b.large {
		m := &b.large[i]
		s.add(b.inline[from:m.at])
		s.add(m.Body)
		from = m.at
		if m.Size > 0 {
			if err := s.addFile(m.File, m.Pos, m.Size); err != nil {
				return err
			}
		}
	}
	s.add(b.inline[from:])
	return s.flush()
}

// add collects a buffer for the next flush, without copying it.
func (s *sender) add(b []byte) {
	if len(b) > 0 {
		s.vector = append(s.vector, b)
	}
}

// addFile sends a range of a file. A large range goes by sendfile if the connection allows that. Otherwise the range is
// read into scratch, and written together with the other frames.
func (s *sender) addFile(f vfs.File, pos, size int64) error {
	if fd, ok := f.Fd(); ok && s.sock.Direct() && size >= sendfileMin {
		if err := s.flush(); err != nil {
			return err
		}
		return s.sock.SendRange(f, fd, pos, size)
	}
	if s.scratch == nil {
		s.scratch = make([]byte, 0, copyChunk)
	}
	for size > 0 {
		if len(s.scratch) == cap(s.scratch) {
			if err := s.flush(); err != nil {
				return err
			}
		}
		at := len(s.scratch)
		s.scratch = s.scratch[:min(int64(at)+size, copyChunk)]
		chunk := s.scratch[at:]
		if n, err := f.ReadAt(chunk, pos); n < len(chunk) {
			return err
		}
		s.add(chunk)
		pos, size = pos+int64(len(chunk)), size-int64(len(chunk))
	}
	return nil
}

// flush writes the collected buffers with one system call where possible.
func (s *sender) flush() error {
	s.writing = s.vector
	n, err := tlsio.WriteBuffers(s.nc, &s.writing)
	s.counts.sent.Add(uint64(n))
	clear(s.vector)
	s.vector, s.scratch = s.vector[:0], s.scratch[:0]
	return err
}
