// Package ends keeps the ENDS file of a data directory: for each open log, an end that was durable.
//
// A log's last segment is the only record of where the log ends. If a crash or a bad copy emptied or truncated that
// file, the log would simply look shorter. ENDS lets recovery notice that. A slot is written after the flush that it
// records, and is not flushed itself. So it is exact after the process died, may be behind after a power cut, and is
// never ahead.
//
//	slot 32: key u64 | offset u64 | index u64 | zero u32 | CRC-32C of the 28 bytes u32
//
// key is the start of the SHA-256 of the log's directory. A slot whose check fails is free.
package ends

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"sync"
)

// Name is the file's name in the data directory.
const Name = "ENDS"

const (
	slotSize = 32
	maxSlots = 1 << 20 // logs beyond so many have no slot
)

// ErrFull means that the table has no slot for another log.
var ErrFull = errors.New("more than 1048576 logs are open or were not closed")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// End is how far a log was durable; the zero End says nothing.
type End struct {
	Offset uint64 // the next one to be given
	Index  uint64 // of the last frame
}

// File is what a table needs of its file.
type File interface {
	io.ReaderAt
	io.WriterAt
	Size() (int64, error)
}

// Table is the content of the file. A nil Table is empty.
//
// Ownership: safe for concurrent use.
type Table struct {
	file File

	mu    sync.Mutex
	slots map[uint64]*Slot // by key
	free  []int64          // positions
	size  int64            // of the slots in use and the free ones
}

// Slot is the entry of one log in a table.
//
// Ownership: one goroutine at a time.
type Slot struct {
	table *Table
	key   uint64
	pos   int64
	end   End
	buf   [slotSize]byte
}

// Read reads the table in f, and keeps f for writing.
func Read(f File) (*Table, error) {
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	all := make([]byte, min(size/slotSize, maxSlots)*slotSize)
	if _, err := f.ReadAt(all, 0); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	t := &Table{file: f, slots: map[uint64]*Slot{}, size: int64(len(all))}
	for pos := t.size - slotSize; pos >= 0; pos -= slotSize {
		b := all[pos:][:slotSize]
		key := binary.BigEndian.Uint64(b)
		// A slot that fails its checksum, or repeats a log's key, is free for reuse.
		if binary.BigEndian.Uint32(b[28:]) != crc32.Checksum(b[:28], castagnoli) || t.slots[key] != nil {
			t.free = append(t.free, pos)
			continue
		}
		t.slots[key] = &Slot{table: t, key: key, pos: pos, end: End{binary.BigEndian.Uint64(b[8:]), binary.BigEndian.Uint64(b[16:])}}
	}
	return t, nil
}

// keyOf returns the key of the log in dir. It is a hash of the path, so that every slot has the same small size.
func keyOf(dir string) uint64 {
	sum := sha256.Sum256([]byte(dir))
	return binary.BigEndian.Uint64(sum[:])
}

// Of returns the end of the log in dir, which must not be open.
func (t *Table) Of(dir string) End {
	if t == nil {
		return End{}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if s := t.slots[keyOf(dir)]; s != nil {
		return s.end
	}
	return End{}
}

// Slot returns the slot of the log in dir, and takes a free one if it has none. It writes nothing.
//
// Errors: ErrFull.
func (t *Table) Slot(dir string) (*Slot, error) {
	key := keyOf(dir)
	t.mu.Lock()
	defer t.mu.Unlock()
	if s := t.slots[key]; s != nil {
		return s, nil
	}
	s := &Slot{table: t, key: key, pos: t.size}
	switch n := len(t.free); {
	case n > 0:
		s.pos, t.free = t.free[n-1], t.free[:n-1]
	case t.size == maxSlots*slotSize:
		return nil, ErrFull
	default:
		t.size += slotSize
	}
	t.slots[key] = s
	return s, nil
}

// Set writes the end of the log, without allocating. A nil Slot does nothing.
func (s *Slot) Set(e End) error {
	if s == nil || e == s.end {
		return nil
	}
	s.end = e
	binary.BigEndian.PutUint64(s.buf[0:], s.key)
	binary.BigEndian.PutUint64(s.buf[8:], e.Offset)
	binary.BigEndian.PutUint64(s.buf[16:], e.Index)
	binary.BigEndian.PutUint32(s.buf[28:], crc32.Checksum(s.buf[:28], castagnoli))
	_, err := s.table.file.WriteAt(s.buf[:], s.pos)
	return err
}

// Release frees the slot of a log whose manifest says where it ends. A nil Slot does nothing.
func (s *Slot) Release() error {
	if s == nil {
		return nil
	}
	t := s.table
	if s.end != (End{}) {
		clear(s.buf[:])
		if _, err := t.file.WriteAt(s.buf[:], s.pos); err != nil {
			return err
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.slots, s.key)
	t.free = append(t.free, s.pos)
	return nil
}
