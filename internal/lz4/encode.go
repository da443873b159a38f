package lz4

import (
	"encoding/binary"
	"errors"
	"math/bits"
	"sync"
)

// ErrNoRoom reports that a block does not fit its buffer.
var ErrNoRoom = errors.New("no room for the LZ4 block")

const (
	tableBits  = 13
	hashFactor = 0x9E3779B185EBCA87
)

// table holds the low 16 bits of the last position of each hash, which is enough to compute a distance.
type table [1 << tableBits]uint16

var tables = sync.Pool{New: func() any { return new(table) }}

// hash covers six bytes. Shorter matches save little, and each one costs every reader a sequence.
func hash(word uint64) uint64 { return word << 16 * hashFactor >> (64 - tableBits) }

func load(b []byte, at int) uint64 { return binary.LittleEndian.Uint64(b[at : at+8 : at+8]) }

// Encode writes src to dst as one block, and returns its size. Equal input gives equal output.
func Encode(src, dst []byte) (int, error) { return encodeWith(fastestEncode, src, dst) }

// encodeWith is Encode with table.encodeMatches or its equivalent.
func encodeWith(encodeMatches func(t *table, src, dst []byte) (done, d int), src, dst []byte) (int, error) {
	t := tables.Get().(*table)
	defer tables.Put(t)
	clear(t[:])
	done, d := encodeMatches(t, src, dst)
	literals := len(src) - done
	if d+literals+literals/255+2 > len(dst) {
		return 0, ErrNoRoom
	}
	dst[d] = byte(min(literals, continued) << 4)
	d = putLength(dst, d+1, literals)
	return d + copy(dst[d:], src[done:]), nil
}

// encodeMatches compresses src into sequences of literals and a match, until there is no further match or dst is almost
// full. Each match is extended forwards, and backwards into the literals before it. It returns the bytes of src that it
// has encoded, and the bytes of dst that it has written; Encode writes the rest as literals.
func (t *table) encodeMatches(src, dst []byte) (done, d int) {
	src, dst = src[:len(src):len(src)], dst[:len(dst):len(dst)]
	for {
		start, distance := t.find(src, done)
		if distance == 0 {
			return done, d
		}
		end := matchEnd(src, start+minMatch, distance)
		for start > done && start > distance && src[start-1] == src[start-1-distance] {
			start--
		}
		literals, length := start-done, end-start-minMatch
		// This is an upper bound of the sequence's size, with room for the copy of a whole chunk.
		if d+literals+(literals+length)>>7+24 > len(dst) {
			return done, d
		}
		dst[d] = byte(min(literals, continued)<<4 | min(length, continued))
		d = putLength(dst, d+1, literals)
		// Copying a whole chunk is faster than a call, and later output overwrites the excess.
		if literals <= 16 {
			*(*chunk)(dst[d : d+16 : d+16]) = *(*chunk)(src[done : done+16 : done+16])
		} else {
			copy(dst[d:], src[done:start])
		}
		d += literals
		binary.LittleEndian.PutUint16(dst[d:d+2:d+2], uint16(distance))
		d = putLength(dst, d+2, length)
		done = end
	}
}

// find returns the next match at or after a position, or a distance of 0. It tries three positions for each load, and
// takes longer steps the longer it fails, so that incompressible data costs little. A chunk fits after every result.
func (t *table) find(src []byte, from int) (start, distance int) {
	for s := from; s+2+len(chunk{}) <= len(src); s += 3 + (s-from)>>5 {
		word := load(src, s)
		// a, b and c are the distances back to the last positions that had the same hash as s, s+1 and s+2.
		a, b, c := t.swap(word, s), t.swap(word>>8, s+1), t.swap(word>>16, s+2)
		switch {
		case uint32(load(src, s-a)) == uint32(word) && a != 0:
			return s, a
		case uint32(load(src, s+1-b)) == uint32(word>>8) && b != 0:
			return s + 1, b
		case uint32(load(src, s+2-c)) == uint32(word>>16) && c != 0:
			return s + 2, c
		}
	}
	return 0, 0
}

// swap records the position of a word, and returns the distance to the previous one with its hash.
func (t *table) swap(word uint64, at int) int {
	entry := &t[hash(word)]
	distance := uint16(at) - *entry
	*entry = uint16(at)
	return int(distance)
}

// matchEnd returns the position up to which src repeats itself at a distance, given that it does so up to s.
func matchEnd(src []byte, s, distance int) int {
	for ; s+8+lastLiterals <= len(src); s += 8 {
		if differ := load(src, s) ^ load(src, s-distance); differ != 0 {
			return s + bits.TrailingZeros64(differ)>>3
		}
	}
	return s
}

// putLength writes the extra bytes of a length n at dst[d], and returns the position after them. A length below 15 fits
// the token's four bits and needs none. Otherwise the rest is written as bytes of 255, ended by a smaller one.
func putLength(dst []byte, d, n int) int {
	for n -= continued; n >= 0; n -= 255 {
		dst[d] = byte(min(n, 255))
		d++
	}
	return d
}
