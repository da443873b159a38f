package peer

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/bench/peers/null"
)

// NullArg is the first argument by which this program is the null broker: NullArg ADDR FILE MODE.
const NullArg = "null-broker"

const nullAddr = "127.0.0.1:19191"

var nullBroker = Maker{Name: "null", New: func() Peer { return &nullPeer{mode: null.Never} },
	Levels: map[Level]string{Default: "written to the page cache, never fsynced", Strongest: "on disk (shared fdatasync, in a preallocated file)"},
}

// Flushed is the name of null with millrace's durability.
const Flushed = "null flushed"

var flushed = Maker{Name: Flushed, New: func() Peer { return onlyPublishing(&nullPeer{mode: null.Behind}) },
	Levels: map[Level]string{Default: millrace.Levels[Default]},
}

type nullPeer struct {
	connections
	mode null.Mode
}

// connections are closed with their peer.
type connections struct {
	delayLink
	mu   sync.Mutex
	list []io.Closer
}

func (c *connections) keep(one io.Closer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.list = append(c.list, one)
}

// Close closes them all.
func (c *connections) Close() {
	c.delayLink.close()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, one := range c.list {
		one.Close()
	}
}

// dial connects and says hello.
func (c *connections) dial(addr, hello string) (net.Conn, error) {
	conn, err := c.Dial("tcp", addr)
	if err != nil {
		return nil, err
	}
	c.keep(conn)
	_, err = io.WriteString(conn, hello)
	return conn, err
}

func (p *nullPeer) Start(level Level, dir string) (*Process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	if level == Strongest {
		p.mode = null.Group
	}
	proc, err := Launch(dir, nil, self, NullArg, nullAddr, filepath.Join(dir, "log"), string(p.mode))
	if err != nil {
		return nil, err
	}
	return proc, listening(nullAddr, time.Minute)
}

func (p *nullPeer) Prepare(Use) error { return nil }

func appendNullFrame(frame []byte, messages [][]byte) []byte {
	frame = append(frame[:0], make([]byte, null.HeaderSize)...)
	for _, m := range messages {
		frame = append(binary.BigEndian.AppendUint32(frame, uint32(len(m))), m...)
	}
	binary.BigEndian.PutUint32(frame[21:], uint32(len(frame)-null.HeaderSize))
	binary.BigEndian.PutUint32(frame[25:], uint32(len(messages)))
	return frame
}

func (p *nullPeer) Batch(int) (func([][]byte) error, error) {
	conn, err := p.dial(nullAddr, string(null.Publish))
	var frame []byte
	ack := make([]byte, null.AckSize)
	return func(messages [][]byte) error {
		frame = appendNullFrame(frame, messages)
		if _, err := conn.Write(frame); err != nil {
			return err
		}
		_, err := io.ReadFull(conn, ack)
		return err
	}, err
}

func (p *nullPeer) Stream(int) (func([][]byte) error, func() error, error) {
	conn, err := p.dial(nullAddr, string(null.Publish))
	if err != nil {
		return nil, nil, err
	}
	f := newFlight(conn, null.AckSize, func([]byte) error { return nil })
	var frame []byte
	return func(messages [][]byte) error {
		frame = appendNullFrame(frame, messages)
		return f.send(frame)
	}, f.flush, nil
}

// Read passes each message without copying it from the read buffer.
func (p *nullPeer) Read(n int, see func([]byte)) error {
	conn, err := p.dial(nullAddr, string(null.Consume))
	if err != nil {
		return err
	}
	defer conn.Close()
	r := bufio.NewReaderSize(conn, 256<<10)
	for {
		h, err := r.Peek(null.HeaderSize)
		if err != nil {
			return err
		}
		left := int(binary.BigEndian.Uint32(h[21:]))
		r.Discard(null.HeaderSize)
		for left > 0 {
			length, err := r.Peek(4)
			if err != nil {
				return err
			}
			size := 4 + int(binary.BigEndian.Uint32(length))
			m, err := r.Peek(size)
			if err != nil {
				return err
			}
			see(m[4:])
			if n--; n == 0 {
				return nil
			}
			r.Discard(size)
			left -= size
		}
	}
}

func (p *nullPeer) Single() (func([]byte) error, error) {
	conn, err := p.dial(nullAddr, string(null.Publish))
	if err != nil {
		return nil, err
	}
	go io.Copy(io.Discard, conn)
	var frame []byte
	return func(b []byte) error {
		frame = appendNullFrame(frame, [][]byte{b})
		_, err := conn.Write(frame)
		return err
	}, nil
}

func (p *nullPeer) Follow(see func([]byte)) error {
	go p.Read(-1, see)
	time.Sleep(50 * time.Millisecond)
	return nil
}
