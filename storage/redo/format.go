// Package redo is the shared journal of a data directory. It holds copies of small appends to many segments, so
// that one write and one fdatasync make all of them durable. It is read only after a crash and by offline tools.
//
// Two files take turns. Each use of a file is a generation, with a random salt that tells its batches from those
// of earlier generations and from message bytes that look like a batch.
//
//	file        header at 0 | the same header at 4096 | batches from 8192 on
//	header 32   magic u32 "MRJL" | version u32 | generation u64 | salt u64 | xxhash64 of the 24 bytes
//	batch 24+   xxhash64 of the rest | salt + position u64 | size of the records u32 | flushed u32 | records
//	record 13+  kind u8 | segment u32 | position u32 | size u32 | bytes
//
// flushed is how much of the file was durable when the batch was written. A NAME record gives the path of a
// segment a number for this generation. A DATA record holds bytes of that segment. A FORGET record holds a
// directory and voids all earlier DATA records of the segments in it, in both files.
package redo

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Names are the journal's files in the data directory.
var Names = [2]string{"JOURNAL.0", "JOURNAL.1"}

// Magic begins a journal file.
const Magic = "MRJL"

const (
	version    = 1
	headerSize = 32
	headerGap  = 4096 // bytes between the two copies of the header
	firstBatch = 2 * headerGap
	batchHead  = 24
	recordHead = 13

	// MinBytes and MaxBytes bound the size of both files together.
	MinBytes = 64 << 10
	MaxBytes = 1 << 30
)

// Kind is the type of a record.
type Kind uint8

// The kinds of records.
const (
	KindName Kind = iota + 1
	KindData
	KindForget
)

// String returns the name of the kind.
func (k Kind) String() string {
	if k >= KindName && k <= KindForget {
		return [...]string{KindName: "NAME", KindData: "DATA", KindForget: "FORGET"}[k]
	}
	return fmt.Sprintf("Kind(%d)", uint8(k))
}

// Generation numbers the uses of the files, from 1.
type Generation uint64

// header is the start of a file. The zero value stands for one that cannot be read.
type header struct {
	generation Generation
	salt       uint64
}

func (h header) encode() []byte {
	b := binary.BigEndian.AppendUint32([]byte(Magic), version)
	b = binary.BigEndian.AppendUint64(b, uint64(h.generation))
	b = binary.BigEndian.AppendUint64(b, h.salt)
	return binary.BigEndian.AppendUint64(b, xxhash.Sum64(b))
}

// readHeader reads the two copies of a journal file's header, and returns the intact one with the higher generation,
// and its position. They differ if a crash interrupted restart. If neither is intact, it returns the zero header.
//
// Errors: sealed.ErrNewer; those of the disk.
func readHeader(f io.ReaderAt) (best header, pos int64, err error) {
	for _, at := range []int64{headerGap, 0} {
		var b [headerSize]byte
		if _, err := f.ReadAt(b[:], at); err != nil && !errors.Is(err, io.EOF) {
			return header{}, 0, err
		}
		if string(b[:4]) != Magic || binary.BigEndian.Uint64(b[24:]) != xxhash.Sum64(b[:24]) {
			continue
		}
		if v := binary.BigEndian.Uint32(b[4:]); v > version {
			return header{}, 0, fmt.Errorf("%w: journal format %d, this one knows %d", sealed.ErrNewer, v, version)
		}
		if h := (header{Generation(binary.BigEndian.Uint64(b[8:])), binary.BigEndian.Uint64(b[16:])}); h.generation > best.generation {
			best, pos = h, at
		}
	}
	return best, pos, nil
}

// errSync marks a failed fdatasync, which is final.
var errSync = errors.New("fsync failed")

// restart durably empties f by giving it a new header. The copies are replaced one at a time, the one in use
// last, so that a power cut leaves one of them whole.
func restart(f vfs.File, g Generation) (header, error) {
	_, inUse, err := readHeader(f)
	if err != nil {
		return header{}, err
	}
	h := header{g, rand.Uint64()}
	for _, at := range []int64{headerGap - inUse, inUse} {
		if _, err := f.WriteAt(h.encode(), at); err != nil {
			return header{}, err
		}
		if err := f.Sync(); err != nil {
			return header{}, fmt.Errorf("%w: %w", errSync, err)
		}
	}
	return h, nil
}

func appendRecordHead(b []byte, k Kind, segment uint32, pos int64, size int) []byte {
	b = binary.BigEndian.AppendUint32(append(b, byte(k)), segment)
	b = binary.BigEndian.AppendUint32(b, uint32(pos))
	return binary.BigEndian.AppendUint32(b, uint32(size))
}

// sealBatch fills in the head of the batch b, which is about to be written at pos, and ends with its checksum. The salt
// plus the position tells the batch from stale ones and from message bytes. flushed is how much of the file is durable,
// from which a reader tells damage from a torn write.
func (h header) sealBatch(b []byte, pos, flushed int64) {
	binary.BigEndian.PutUint64(b[8:], h.salt+uint64(pos))
	binary.BigEndian.PutUint32(b[16:], uint32(len(b)-batchHead))
	binary.BigEndian.PutUint32(b[20:], uint32(flushed))
	binary.BigEndian.PutUint64(b, xxhash.Sum64(b[8:]))
}

// batchAt returns the records of the batch at pos in the bytes of a whole file. ok is false if no intact batch of this
// generation begins there.
func (h header) batchAt(file []byte, pos int64) (records []byte, flushed int64, ok bool) {
	b := file[pos:]
	// The salt changes whenever the file is reused, so batches of an earlier generation do not match.
	if len(b) < batchHead || binary.BigEndian.Uint64(b[8:]) != h.salt+uint64(pos) {
		return nil, 0, false
	}
	end := batchHead + int64(binary.BigEndian.Uint32(b[16:]))
	if end > int64(len(b)) || binary.BigEndian.Uint64(b) != xxhash.Sum64(b[8:end]) {
		return nil, 0, false
	}
	return b[batchHead:end], int64(binary.BigEndian.Uint32(b[20:])), true
}
