// Package null is a minimal log broker: it reads a frame, writes it once, answers with nine bytes, and serves
// readers with sendfile. It has no topics, index, checksums or offsets, so it bounds what a real broker can reach
// with the same sockets and disk.
//
//	frame:   21 bytes, unused | body length u32 | messages u32 | body
//	message: length u32 | bytes
//
// No benchmark uses this package. It remains because its names were released.
package null

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// HeaderSize and AckSize are the lengths of a frame's header and of its response.
const (
	HeaderSize = 29
	AckSize    = 9
)

// Publish and Consume are the first byte of a connection.
const (
	Publish = 'P'
	Consume = 'C'
)

// maxBody bounds a frame.
const maxBody = 64 << 20

// prepared is how much of the file is written before a group-committing broker starts, so that its
// syncs need no metadata, or allocated for Behind.
const prepared = 1 << 30

// Mode is when the file is synced.
type Mode string

// The modes.
const (
	Never  Mode = "never"
	Behind Mode = "behind" // like millrace at the level written; no acknowledgement waits for it
	Group  Mode = "group"  // acknowledge after one fdatasync shared by all waiting producers
)

// Behind starts a sync after this time or number of bytes.
const (
	behindTime  = 25 * time.Millisecond
	behindBytes = 8 << 20
)

// broker is one log file and its waiters.
type broker struct {
	file *os.File // written at explicit positions
	mode Mode

	// guarded by mu
	mu     sync.Mutex
	moved  *sync.Cond
	end    int64 // written
	begun  int64 // of the last sync that began
	synced int64
	failed error // of a sync; permanent
	dirty  chan struct{}
}

// Serve listens on addr and keeps everything in the file at path until the process is killed.
func Serve(addr, path string, mode Mode) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	b := &broker{file: f, mode: mode, dirty: make(chan struct{}, 1)}
	b.moved = sync.NewCond(&b.mu)
	if mode == Group {
		zeros := make([]byte, 1<<20)
		for pos := int64(0); pos < prepared; pos += int64(len(zeros)) {
			if _, err := f.WriteAt(zeros, pos); err != nil {
				return err
			}
		}
		if err := f.Sync(); err != nil {
			return err
		}
	}
	if mode == Behind { // as millrace does; a fifth faster with 1 KiB than a file that grows
		if err := unix.Fallocate(int(f.Fd()), 0, 0, prepared); err != nil {
			return err
		}
	}
	go b.sync()
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		go b.serve(c.(*net.TCPConn))
	}
}

// sync flushes what was written while the flush before ran.
func (b *broker) sync() {
	var tick <-chan time.Time
	if b.mode == Behind {
		tick = time.Tick(behindTime)
	}
	for {
		select {
		case <-b.dirty:
		case <-tick:
		}
		b.mu.Lock()
		end, idle := b.end, b.end == b.begun
		b.begun = end
		b.mu.Unlock()
		if idle {
			continue
		}
		err := unix.Fdatasync(int(b.file.Fd()))
		b.mu.Lock()
		b.synced, b.failed = end, errors.Join(b.failed, err)
		if b.mode == Group {
			b.moved.Broadcast()
		}
		b.mu.Unlock()
	}
}

func (b *broker) serve(c *net.TCPConn) {
	defer c.Close()
	r := bufio.NewReaderSize(c, 128<<10)
	kind, err := r.ReadByte()
	if err == nil && kind == Consume {
		err = b.consume(c)
	} else if err == nil {
		err = b.publish(c, r)
	}
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, unix.ECONNRESET) && !errors.Is(err, unix.EPIPE) {
		fmt.Fprintln(os.Stderr, err)
	}
}

func (b *broker) publish(c *net.TCPConn, r *bufio.Reader) error {
	frame, ack := make([]byte, 0, 256<<10), make([]byte, AckSize)
	for {
		h, err := r.Peek(HeaderSize)
		if err != nil {
			return err
		}
		body := int(binary.BigEndian.Uint32(h[21:]))
		if body > maxBody {
			return fmt.Errorf("frame of %d bytes, at most %d", body, maxBody)
		}
		if n := HeaderSize + body; cap(frame) < n {
			frame = make([]byte, n)
		} else {
			frame = frame[:n]
		}
		if _, err := io.ReadFull(r, frame); err != nil {
			return err
		}
		if err := b.append(frame); err != nil {
			return err
		}
		if _, err := c.Write(ack); err != nil {
			return err
		}
	}
}

func (b *broker) append(frame []byte) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, err := b.file.WriteAt(frame, b.end); err != nil {
		return err
	}
	b.end += int64(len(frame))
	end := b.end
	b.moved.Broadcast()
	if b.mode == Never || b.mode == Behind && end-b.begun < behindBytes {
		return b.failed
	}
	select {
	case b.dirty <- struct{}{}:
	default:
	}
	for b.mode == Group && b.synced < end && b.failed == nil {
		b.moved.Wait()
	}
	return b.failed
}

// consume sends the file from its start on. io.CopyN from a file to a TCP connection is sendfile(2).
func (b *broker) consume(c *net.TCPConn) error {
	f, err := os.Open(b.file.Name())
	if err != nil {
		return err
	}
	defer f.Close()
	for pos := int64(0); ; {
		b.mu.Lock()
		for b.end == pos {
			b.moved.Wait()
		}
		n := b.end - pos
		b.mu.Unlock()
		if _, err := io.CopyN(c, f, n); err != nil {
			return err
		}
		pos += n
	}
}
