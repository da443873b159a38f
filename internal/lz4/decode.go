// Package lz4 implements the LZ4 block format. A block is a list of sequences:
//
//	token u8 | more literal length | literals | distance u16, little-endian | more match length
//
// The token holds the number of literals in its high nibble, and the match length minus 4 in its low one. A nibble of
// 15 is continued by bytes that are added to it, up to the first below 255. The last sequence ends after its literals.
//
// The inner loops exist twice, with the same results. Those in Go are the reference. Those in assembly replace them on
// amd64, unless the build has the tag purego.
package lz4

import (
	"encoding/binary"
	"errors"
)

const (
	minMatch  = 4
	continued = 15 // the nibble of a length that has further bytes

	// Other decoders rely on these distances from the end of the output.
	lastLiterals = 5  // to the end of the last match
	lastMatch    = 12 // to its start

	// MaxRatio bounds the output of a block, as a multiple of its size.
	MaxRatio = 255
)

// ErrMalformed reports a block that is invalid or does not have the expected size.
var ErrMalformed = errors.New("malformed LZ4 block")

// Decode expands the block src, which must fill dst exactly, and returns len(dst).
func Decode(src, dst []byte) (int, error) {
	if n, err := DecodeUpTo(src, dst); err != nil || n != len(dst) {
		return 0, ErrMalformed
	}
	return len(dst), nil
}

// DecodeUpTo expands a block of unknown size into dst, and returns that size. It may overwrite all of dst. Which blocks
// are valid does not depend on the room.
//
// Errors: ErrMalformed; ErrNoRoom, also for some malformed blocks.
func DecodeUpTo(src, dst []byte) (int, error) { return decodeWith(fastestDecode, src, dst) }

// decodeWith is DecodeUpTo with decodeShort or its equivalent. The fast path only takes valid sequences, so every
// verdict is reached here.
func decodeWith(fastPath func(src, dst []byte, s, d int) (int, int), src, dst []byte) (int, error) {
	s, d := 0, 0
	// s and d are the positions in src and dst. least is the smallest output size that the matches so far allow. Those of
	// the fast path need no check, because they are far enough from the end.
	least := 0
	for {
		// Let the fast path decode what it can, and then decode one sequence with all checks: its literals, and then its
		// match.
		s, d = fastPath(src, dst, s, d)
		if s >= len(src) {
			return 0, ErrMalformed
		}
		token := int(src[s])
		var n int
		n, s = readLength(src, s+1, token>>4, len(dst))
		if n > len(dst)-d {
			return 0, ErrNoRoom
		}
		if n > len(src)-s {
			return 0, ErrMalformed
		}
		copy(dst[d:], src[s:s+n])
		s, d = s+n, d+n
		// A block ends with literals and no match, and the format keeps its last match a minimum distance from the end.
		if s == len(src) && d >= least && token&15 == 0 {
			return d, nil
		}
		if len(src)-s < 2 {
			return 0, ErrMalformed
		}
		from := d - int(binary.LittleEndian.Uint16(src[s:]))
		n, s = readLength(src, s+2, token&15, len(dst))
		if from < 0 || from == d {
			return 0, ErrMalformed
		}
		if n > len(dst)-d-minMatch {
			return 0, ErrNoRoom
		}
		end := d + n + minMatch
		least = max(d+lastMatch, end+lastLiterals)
		for d < end { // a match that overlaps itself doubles with each copy
			d += copy(dst[d:end], dst[from:d])
		}
	}
}

// readLength completes the length that a nibble begins, and returns it with the position after it. The length is
// above limit if src ends first.
func readLength(src []byte, s, nibble, limit int) (n, next int) {
	if nibble < continued {
		return nibble, s
	}
	for n = nibble; s < len(src) && n <= limit; s++ {
		n += int(src[s])
		if src[s] != 255 {
			return n, s + 1
		}
	}
	return limit + 1, s
}

// chunk is the unit of decodeShort's copies, which compile to one load and one store.
type chunk = [16]byte

// The bytes that decodeShort may touch for one sequence, whose lengths have at most one further byte each.
const (
	srcWindow = 320
	dstWindow = 640
)

// decodeShort decodes sequences from src[s] to dst[d], and returns the positions of the first one that is long, invalid,
// near an end, or has a close match. It copies whole chunks; the next sequence overwrites the excess. Windows of a fixed
// size let the compiler drop most bounds checks, and without calls the state stays in registers.
func decodeShort(src, dst []byte, s, d int) (int, int) {
	src, dst = src[:len(src):len(src)], dst[:len(dst):len(dst)]
	for s+srcWindow <= len(src) && d+dstWindow <= len(dst) {
		in := (*[srcWindow]byte)(src[s : s+srcWindow : s+srcWindow])
		out := (*[dstWindow]byte)(dst[d : d+dstWindow : d+dstWindow])
		// Copy the literals. Their count is in the token's upper half, and may continue in the next byte.
		token := int(in[0])
		literals := token >> 4
		used := 1 + literals
		if literals < continued {
			*(*chunk)(out[:]) = *(*chunk)(in[1:])
		} else {
			if in[1] == 255 {
				break
			}
			literals += int(in[1])
			used = 2 + literals
			for i := 0; i < literals; i += 16 {
				*(*chunk)(out[i : i+16 : i+16]) = *(*chunk)(in[i+2 : i+18 : i+18])
			}
		}
		// Read the match: its distance back in the output, and its length n.
		rest := (*[4]byte)(in[used : used+4 : used+4])
		distance := int(binary.LittleEndian.Uint16(rest[:]))
		from := d + literals - distance
		more := (token&15 + 1) >> 4 // 1 if the length is continued; a branch would often be mispredicted
		n := token&15 + minMatch + int(rest[2])&-more
		// Leave it to the caller if the match starts before the output, has a further byte of length, or overlaps itself
		// within a chunk.
		if from < 0 || n == continued+minMatch+255 || distance < 16 && distance < n {
			break
		}
		// Copy the match, 32 bytes at a time.
		match := (*[srcWindow]byte)(dst[from : from+srcWindow : from+srcWindow])
		to := (*[srcWindow]byte)(out[literals : literals+srcWindow : literals+srcWindow])
		*(*chunk)(to[:]) = *(*chunk)(match[:])
		*(*chunk)(to[16:]) = *(*chunk)(match[16:])
		for i := 32; i < n; i += 32 {
			a, b := (*[32]byte)(to[i:i+32:i+32]), (*[32]byte)(match[i:i+32:i+32])
			*(*chunk)(a[:]) = *(*chunk)(b[:])
			*(*chunk)(a[16:]) = *(*chunk)(b[16:])
		}
		s, d = s+used+2+more, d+literals+n
	}
	return s, d
}
