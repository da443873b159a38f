package kafkabatch

import (
	"encoding/binary"
	"math/bits"
)

// The constants of XXH32.
const (
	prime1 uint32 = 2654435761
	prime2 uint32 = 2246822519
	prime3 uint32 = 3266489917
	prime4 uint32 = 668265263
	prime5 uint32 = 374761393

	stripeSize = 16 // bytes
)

// xxh32 is XXH32 with the seed 0, the checksum of LZ4 frames.
func xxh32(b []byte) uint32 {
	h := prime5
	if len(b) >= stripeSize {
		h = hashStripes(b)
	}
	h += uint32(len(b))
	rest := b[len(b)-len(b)%stripeSize:]
	for ; len(rest) >= 4; rest = rest[4:] {
		h = bits.RotateLeft32(h+binary.LittleEndian.Uint32(rest)*prime3, 17) * prime4
	}
	for _, c := range rest {
		h = bits.RotateLeft32(h+uint32(c)*prime5, 11) * prime1
	}
	h = (h ^ h>>15) * prime2
	h = (h ^ h>>13) * prime3
	return h ^ h>>16
}

// hashStripes hashes the whole stripes of b with four accumulators, and merges those.
func hashStripes(b []byte) uint32 {
	var seed uint32 // a variable, so that the sums wrap
	v1, v2, v3, v4 := seed+prime1+prime2, seed+prime2, seed, seed-prime1
	for at := 0; at <= len(b)-stripeSize; at += stripeSize {
		stripe := b[at : at+stripeSize : at+stripeSize]
		v1 = accumulate(v1, binary.LittleEndian.Uint32(stripe))
		v2 = accumulate(v2, binary.LittleEndian.Uint32(stripe[4:]))
		v3 = accumulate(v3, binary.LittleEndian.Uint32(stripe[8:]))
		v4 = accumulate(v4, binary.LittleEndian.Uint32(stripe[12:]))
	}
	return bits.RotateLeft32(v1, 1) + bits.RotateLeft32(v2, 7) + bits.RotateLeft32(v3, 12) + bits.RotateLeft32(v4, 18)
}

func accumulate(v, word uint32) uint32 { return bits.RotateLeft32(v+word*prime2, 13) * prime1 }
