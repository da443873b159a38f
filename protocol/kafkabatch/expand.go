package kafkabatch

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
)

// ErrTooLarge reports records that exceed the limit after decompression.
var ErrTooLarge = errors.New("its records are too large after decompression")

// Expand decompresses the records of a batch into at most limit bytes. It overwrites scratch, or allocates if that is too
// short.
func Expand(scratch []byte, codec Codec, src []byte, limit int) ([]byte, error) {
	switch codec {
	case Gzip:
		return expandGzip(scratch[:0], src, limit)
	case Snappy:
		return expandSnappy(scratch[:0], src, limit)
	case LZ4:
		return expandLZ4(scratch[:0], src, limit)
	}
	return nil, fmt.Errorf("there is no decoder for codec %d", codec)
}

// reserve returns the bytes of dst with room for n more, which must be within limit. Unlike append, it never allocates
// more than limit.
func reserve(dst []byte, n, limit int) []byte {
	if cap(dst)-len(dst) >= n {
		return dst
	}
	size := min(max(len(dst)+n, 2*cap(dst)), limit)
	return append(make([]byte, 0, size), dst...)
}

// maxDeflateRatio bounds the output of a DEFLATE stream, as a multiple of its size.
const maxDeflateRatio = 1032

// gzipReservedFlags are ignored by the standard library, and refused by the libraries of most clients.
const gzipReservedFlags = 0xE0

var errGzipSize = errors.New("its records are not one gzip member of the stated size")

// gunzipper reads one gzip member.
type gunzipper struct {
	src    bytes.Reader // an io.ByteReader, so nothing is read after the end of the member
	stream gzip.Reader
	spare  [1]byte
}

var gunzippers = sync.Pool{New: func() any { return new(gunzipper) }}

// expandGzip decompresses a gzip stream of at most limit bytes into dst. The stream's last four bytes state its size,
// so the memory is allocated once, after a check that so few bytes can expand that far. The stream must be a single
// gzip member of exactly that size, because the batch goes to Kafka consumers unchanged and not all of them read a
// second member.
func expandGzip(dst, src []byte, limit int) ([]byte, error) {
	if len(src) < 4 || src[3]&gzipReservedFlags != 0 {
		return nil, gzip.ErrHeader
	}
	size := uint64(binary.LittleEndian.Uint32(src[len(src)-4:]))
	if size/maxDeflateRatio > uint64(len(src)) {
		return nil, errGzipSize
	}
	if size > uint64(limit) {
		return nil, ErrTooLarge
	}
	z := gunzippers.Get().(*gunzipper)
	defer gunzippers.Put(z)
	z.src.Reset(src)
	defer z.src.Reset(nil)
	if err := z.stream.Reset(&z.src); err != nil {
		return nil, err
	}
	z.stream.Multistream(false)
	dst = reserve(dst, int(size), limit)[:size]
	if _, err := io.ReadFull(&z.stream, dst); err != nil {
		return nil, err
	}
	// ReadFull drops an error that comes with the last bytes. The stream repeats it.
	if n, err := z.stream.Read(z.spare[:]); n > 0 || err == nil || z.src.Len() > 0 {
		return nil, errGzipSize
	} else if err != io.EOF {
		return nil, err
	}
	return dst, nil
}

// xerialHeader starts the stream of snappy-java, in which each block follows its size as a u32: the magic number, the
// version, and the oldest compatible version. Other clients send a single block.
const xerialHeader = "\x82SNAPPY\x00" + "\x00\x00\x00\x01" + "\x00\x00\x00\x01"

// expandSnappy decompresses src onto dst. Kafka clients send either one raw block, or the xerial framing: a header and
// then blocks, each after its 4-byte length.
func expandSnappy(dst, src []byte, limit int) (_ []byte, err error) {
	blocks, framed := bytes.CutPrefix(src, []byte(xerialHeader))
	if !framed {
		return appendSnappyBlock(dst, src, limit)
	}
	for len(blocks) > 0 && err == nil {
		if len(blocks) < 4 || uint64(binary.BigEndian.Uint32(blocks)) > uint64(len(blocks)-4) {
			return nil, errMalformedSnappy
		}
		end := 4 + int(binary.BigEndian.Uint32(blocks))
		dst, err = appendSnappyBlock(dst, blocks[4:end], limit)
		blocks = blocks[end:]
	}
	return dst, err
}

// appendSnappyBlock decompresses one Snappy block onto dst. The block states its size, which is checked against limit,
// the bound for all of dst, before any memory is allocated. An empty block is refused, because Java consumers would get
// the batch unchanged and could stop reading there.
func appendSnappyBlock(dst, block []byte, limit int) ([]byte, error) {
	size, err := snappyDecodedLen(block)
	if err != nil {
		return nil, err
	}
	if size == 0 { // snappy-java's reader can take it for the end
		return nil, errMalformedSnappy
	}
	if size > limit-len(dst) {
		return nil, ErrTooLarge
	}
	out := reserve(dst, size, limit)[:len(dst)+size]
	return out, decodeSnappy(block, out[len(dst):])
}
