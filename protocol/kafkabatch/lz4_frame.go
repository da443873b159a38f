package kafkabatch

import (
	"bytes"
	"encoding/binary"
	"errors"

	"github.com/millrace-mq/millrace/internal/lz4"
)

// An LZ4 frame, whose numbers are little-endian:
//
//	magic u32 | flags u8 | block size u8 | [content size u64] | header checksum u8 | blocks | 0 u32 | [content checksum u32]
//	block: size u32 | bytes
const (
	lz4Magic = "\x04\x22\x4d\x18"

	lz4Required        = 0x60 // version 1 and independent blocks, without which Java's client refuses a frame
	lz4ContentSize     = 0x08
	lz4ContentChecksum = 0x04

	lz4Stored = 1 << 31 // in the size of a block that is not compressed

	// lz4Guess is the ratio for which a block is first given room. A frame need not state its size.
	lz4Guess = 4
)

var (
	errLZ4Frame    = errors.New("its records are not one LZ4 frame of independent blocks without block checksums")
	errLZ4Checksum = errors.New("the content checksum of its LZ4 frame does not match")
)

// lz4Header is what the start of a frame says.
type lz4Header struct {
	maxBlock    int    // bytes after decompression
	contentSize uint64 // 0 = not stated
	trailer     int    // bytes after the end mark
}

// readLZ4Header parses the header of an LZ4 frame and returns the bytes after it. ok is false if the header is
// malformed, has a wrong checksum or uses an unsupported option.
func readLZ4Header(src []byte) (h lz4Header, rest []byte, ok bool) {
	src, ok = bytes.CutPrefix(src, []byte(lz4Magic))
	if !ok || len(src) < 2 {
		return h, nil, false
	}
	flags, sizeCode, end := src[0], src[1]>>4, 2
	if flags&lz4ContentSize != 0 {
		end += 8
	}
	supported := flags&^(lz4ContentSize|lz4ContentChecksum) == lz4Required && src[1]&0x8F == 0 && sizeCode >= 4
	if !supported || len(src) <= end || src[end] != byte(xxh32(src[:end])>>8) {
		return h, nil, false
	}
	h.maxBlock = 1 << (8 + 2*sizeCode)
	if flags&lz4ContentSize != 0 {
		h.contentSize = binary.LittleEndian.Uint64(src[2:])
	}
	if flags&lz4ContentChecksum != 0 {
		h.trailer = 4
	}
	return h, src[end+1:], true
}

// expandLZ4 decompresses one LZ4 frame into dst, up to limit bytes. The frame must end exactly at the end of src, with
// the size and the content checksum that it states. Kafka itself does not verify that checksum, but librdkafka and the
// Go clients do, and they could not read past a batch in which it is wrong.
func expandLZ4(dst, src []byte, limit int) (_ []byte, err error) {
	h, src, ok := readLZ4Header(src)
	if !ok {
		return nil, errLZ4Frame
	}
	for len(src) >= 4 {
		word := binary.LittleEndian.Uint32(src)
		size := int(word &^ lz4Stored)
		src = src[4:]
		// A size of 0 marks the end of the frame. A content size of 0 means that the header states none.
		if word == 0 && len(src) == h.trailer && (h.contentSize == 0 || h.contentSize == uint64(len(dst))) {
			if h.trailer > 0 && binary.LittleEndian.Uint32(src) != xxh32(dst) {
				return nil, errLZ4Checksum
			}
			return dst, nil
		}
		if size == 0 || size > len(src) || size > h.maxBlock {
			break
		}
		switch {
		case word&lz4Stored == 0:
			// The top bit of the size marks a block that is stored without compression. This one is compressed.
			dst, err = appendLZ4Block(dst, src[:size], h.maxBlock, limit)
		case size > limit-len(dst):
			err = ErrTooLarge
		default:
			dst = append(reserve(dst, size, limit), src[:size]...)
		}
		if err != nil {
			return nil, err
		}
		src = src[size:]
	}
	return nil, errLZ4Frame
}

// appendLZ4Block decompresses one block onto dst. A block does not state its decompressed size, so this starts again
// with twice the room whenever it does not fit, which at most triples the work.
func appendLZ4Block(dst, block []byte, maxBlock, limit int) ([]byte, error) {
	most := min(maxBlock, limit-len(dst), lz4.MaxRatio*len(block))
	for room := lz4Guess * len(block); ; room *= 2 {
		dst = reserve(dst, min(room, most), limit)
		room = min(cap(dst)-len(dst), most)
		n, err := lz4.DecodeUpTo(block, dst[len(dst):len(dst)+room])
		switch {
		case err == nil && n > 0:
			return dst[:len(dst)+n], nil
		case !errors.Is(err, lz4.ErrNoRoom):
			return nil, lz4.ErrMalformed
		case room == limit-len(dst):
			return nil, ErrTooLarge
		case room == most:
			return nil, lz4.ErrMalformed
		}
	}
}
