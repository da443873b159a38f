package peer

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"
)

// HermitMQ's own client has no batches; its own load generator sends newline-joined ones with their
// number in the header, as here. The broker never looks at single messages.
var hermit = Maker{Name: "hermitmq", Binary: "hermitmq", New: func() Peer { return &hermitPeer{} },
	Levels: map[Level]string{Default: "written to the page cache, fsync every 500 ms"},
	Notes:  map[string]string{"I": "through a raw socket, like null; the others use their client libraries"},
}

const (
	hermitProduce = "\x01\x01t\x00\x00\x00\x00"
	hermitConsume = "\x02\x01g\x01t\x00\x00\x00\x00"
	hermitConfig  = `{"server":{"host":"127.0.0.1","port":%d},"storage":{"data_dir":"data","max_segment_mb":1024,"flush_interval_ms":500}}`
	hermitHeader  = 29
	hermitAck     = 9
)

type hermitPeer struct {
	connections
	addr string
}

func (p *hermitPeer) Start(level Level, dir string) (*Process, error) {
	addr, port, err := freePort()
	if err != nil {
		return nil, err
	}
	p.addr = addr
	if err := os.WriteFile(filepath.Join(dir, "hermitmq.json"), fmt.Appendf(nil, hermitConfig, port), 0o600); err != nil {
		return nil, err
	}
	proc, err := Launch(dir, nil, "hermitmq")
	if err != nil {
		return nil, err
	}
	return proc, listening(p.addr, 10*time.Second)
}

func (p *hermitPeer) Prepare(Use) error {
	_, err := p.dial(p.addr, hermitProduce) // makes the topic
	time.Sleep(100 * time.Millisecond)
	return err
}

func appendHermitFrame(frame []byte, messages [][]byte) []byte {
	frame = append(frame[:0], make([]byte, hermitHeader)...)
	for _, m := range messages {
		frame = append(append(frame, m...), '\n')
	}
	frame[0] = 1
	binary.BigEndian.PutUint64(frame[1:], uint64(time.Now().UnixNano()))
	binary.BigEndian.PutUint32(frame[21:], uint32(len(frame)-hermitHeader))
	binary.BigEndian.PutUint32(frame[25:], uint32(len(messages)))
	return frame
}

func checkHermitAck(ack []byte) error {
	if ack[0] != 0 {
		return fmt.Errorf("refused with %d", ack[0])
	}
	return nil
}

func (p *hermitPeer) Batch(int) (func([][]byte) error, error) {
	conn, err := p.dial(p.addr, hermitProduce)
	var frame []byte
	ack := make([]byte, hermitAck)
	return func(messages [][]byte) error {
		frame = appendHermitFrame(frame, messages)
		if _, err := conn.Write(frame); err != nil {
			return err
		}
		if _, err := io.ReadFull(conn, ack); err != nil {
			return err
		}
		return checkHermitAck(ack)
	}, err
}

func (p *hermitPeer) Stream(int) (func([][]byte) error, func() error, error) {
	conn, err := p.dial(p.addr, hermitProduce)
	if err != nil {
		return nil, nil, err
	}
	f := newFlight(conn, hermitAck, checkHermitAck)
	var frame []byte
	return func(messages [][]byte) error {
		frame = appendHermitFrame(frame, messages)
		return f.send(frame)
	}, f.flush, nil
}

func (p *hermitPeer) Read(n int, see func([]byte)) error {
	conn, err := p.dial(p.addr, hermitConsume)
	if err != nil {
		return err
	}
	defer conn.Close()
	r := bufio.NewReaderSize(conn, 256<<10)
	header := make([]byte, hermitHeader)
	var body []byte
	for {
		if _, err := io.ReadFull(r, header); err != nil {
			return err
		}
		size := int(binary.BigEndian.Uint32(header[21:]))
		if cap(body) < size {
			body = make([]byte, size)
		}
		if _, err := io.ReadFull(r, body[:size]); err != nil {
			return err
		}
		for line := range bytes.Lines(body[:size]) {
			see(line[:len(line)-1])
			if n--; n == 0 {
				return nil
			}
		}
	}
}

func (p *hermitPeer) Single() (func([]byte) error, error) {
	conn, err := p.dial(p.addr, hermitProduce)
	if err != nil {
		return nil, err
	}
	go io.Copy(io.Discard, conn)
	var frame []byte
	return func(b []byte) error {
		frame = appendHermitFrame(frame, [][]byte{b})
		_, err := conn.Write(frame)
		return err
	}, nil
}

func (p *hermitPeer) Follow(see func([]byte)) error {
	go p.Read(-1, see)
	time.Sleep(100 * time.Millisecond)
	return nil
}
