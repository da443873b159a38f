package kafkabatch

import (
	"encoding/binary"
	"errors"
	"math"
)

// This file decodes Snappy's block format:
//
//	size uvarint | elements
//
// The two low bits of an element's first byte say whether it is a literal, or a copy whose distance has 1, 2 or 4 further
// bytes. The extensions of S2 are refused.

const (
	tagLiteral = iota
	tagCopy1
	tagCopy2
	tagCopy4

	longLiteral = 60 // from this value of a tag's upper bits, the length follows in 1 to 4 bytes
	maxRatio    = 22 // a copy of 3 bytes yields at most 64
)

// errMalformedSnappy reports a block that is invalid or does not have the size that it states.
var errMalformedSnappy = errors.New("malformed Snappy block")

// snappyDecodedLen returns the size that a block states. It refuses one that so few bytes cannot reach, so the caller may
// allocate that much.
func snappyDecodedLen(src []byte) (int, error) {
	size, n := binary.Uvarint(src)
	if n <= 0 || n > binary.MaxVarintLen32 || size > math.MaxInt32 || size/maxRatio > uint64(len(src)) {
		return 0, errMalformedSnappy
	}
	return int(size), nil
}

// chunk is the unit of short copies, which compile to one load and one store. The next element overwrites the excess.
type chunk = [16]byte

// decodeSnappy expands the block src into dst, whose length must be snappyDecodedLen(src).
func decodeSnappy(src, dst []byte) error {
	size, s := binary.Uvarint(src)
	if s <= 0 || size != uint64(len(dst)) {
		return errMalformedSnappy
	}
	d := 0
	for s < len(src) {
		tag := int(src[s])
		s++
		n, distance := tag>>2+1, 0
		switch tag & 3 {
		case tagLiteral:
			// Fast path for a short literal: copy a whole chunk. Later output overwrites the excess.
			if n <= len(chunk{}) && len(src)-s >= len(chunk{}) && len(dst)-d >= len(chunk{}) {
				*(*chunk)(dst[d:]) = *(*chunk)(src[s:])
				s, d = s+n, d+n
				continue
			}
			if n > longLiteral {
				n, s = longLength(src, s, n-longLiteral)
			}
			if n > len(src)-s || n > len(dst)-d {
				return errMalformedSnappy
			}
			copy(dst[d:], src[s:s+n])
			s, d = s+n, d+n
			continue
		case tagCopy1:
			if len(src)-s < 1 {
				return errMalformedSnappy
			}
			n, distance = 4+tag>>2&7, tag>>5<<8|int(src[s])
			s++
		case tagCopy2:
			if len(src)-s < 2 {
				return errMalformedSnappy
			}
			distance = int(binary.LittleEndian.Uint16(src[s:]))
			s += 2
		case tagCopy4:
			if len(src)-s < 4 {
				return errMalformedSnappy
			}
			distance = int(binary.LittleEndian.Uint32(src[s:]))
			s += 4
		}
		if distance <= 0 || distance > d || n > len(dst)-d {
			return errMalformedSnappy
		}
		from, end := d-distance, d+n
		// Fast path: source and destination are at least a chunk apart, and there is room to overshoot.
		if distance >= len(chunk{}) && len(dst)-end >= len(chunk{}) {
			for ; d < end; d, from = d+len(chunk{}), from+len(chunk{}) {
				*(*chunk)(dst[d:]) = *(*chunk)(dst[from:])
			}
			d = end
		}
		for d < end { // a copy that overlaps itself doubles each time
			d += copy(dst[d:end], dst[from:d])
		}
	}
	if d != len(dst) {
		return errMalformedSnappy
	}
	return nil
}

// longLength reads the length of a literal from width bytes at src[s], and returns it with the position after them. The
// length exceeds src if it is invalid.
func longLength(src []byte, s, width int) (n, next int) {
	if width > len(src)-s {
		return len(src) + 1, s
	}
	var length [4]byte
	copy(length[:], src[s:s+width])
	return int(min(uint64(binary.LittleEndian.Uint32(length[:])), uint64(len(src)))) + 1, s + width
}
