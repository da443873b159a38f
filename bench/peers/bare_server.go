package main

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"net"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// The bare server does the least that a log server can: it receives a batch, verifies its checksum, appends it to a
// file, flushes that if asked to, and answers with one byte. A batch follows its length and its checksum.
const (
	bareHeader      = 8
	barePreallocate = 64 << 20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// sendBare returns when the bare server has stored a batch.
func sendBare(conn net.Conn, batch []byte) error {
	header := binary.BigEndian.AppendUint32(nil, uint32(len(batch)))
	header = binary.BigEndian.AppendUint32(header, crc32.Checksum(batch, castagnoli))
	buffers := net.Buffers{header, batch}
	if _, err := buffers.WriteTo(conn); err != nil {
		return err
	}
	_, err := io.ReadFull(conn, header[:1])
	return err
}

// receiveBare reads a batch, and reuses the memory of buffer for it.
func receiveBare(conn net.Conn, buffer []byte) ([]byte, error) {
	var header [bareHeader]byte
	if _, err := io.ReadFull(conn, header[:]); err != nil {
		return nil, err
	}
	size := int(binary.BigEndian.Uint32(header[:]))
	batch := slices.Grow(buffer[:0], size)[:size]
	if _, err := io.ReadFull(conn, batch); err != nil {
		return nil, err
	}
	if crc32.Checksum(batch, castagnoli) != binary.BigEndian.Uint32(header[4:]) {
		return nil, errors.New("a batch has the wrong checksum")
	}
	return batch, nil
}

// serveBare stores the batches of a connection. It returns io.EOF when the client has closed that.
func serveBare(conn net.Conn, file *os.File, flush bool) (err error) {
	var batch []byte
	var size, allocated int64
	for {
		if batch, err = receiveBare(conn, batch); err != nil {
			return err
		}
		size += int64(len(batch))
		if size > allocated {
			_ = unix.Fallocate(int(file.Fd()), unix.FALLOC_FL_KEEP_SIZE, allocated, barePreallocate) // it only saves time
			allocated += barePreallocate
		}
		if _, err := file.Write(batch); err != nil {
			return err
		}
		if flush {
			if err := unix.Fdatasync(int(file.Fd())); err != nil {
				return err
			}
		}
		if _, err := conn.Write([]byte{1}); err != nil {
			return err
		}
	}
}

// loopbackPair returns the ends of a new TCP connection.
func loopbackPair() (dialed, accepted net.Conn, err error) {
	listener, err := net.Listen("tcp", anyPort)
	if err != nil {
		return nil, nil, err
	}
	defer listener.Close()
	if dialed, err = net.Dial("tcp", listener.Addr().String()); err != nil {
		return nil, nil, err
	}
	if accepted, err = listener.Accept(); err != nil {
		return nil, nil, errors.Join(err, dialed.Close())
	}
	return dialed, accepted, nil
}
