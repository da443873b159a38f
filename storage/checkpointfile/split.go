package checkpointfile

import (
	"math"
	"math/bits"
)

// inlineChunks is the size of the largest state that is not split, in chunks. Below it, rewriting one file is cheaper
// than storing chunks twice.
const inlineChunks = 4

// Split divides a large state into chunks of a quarter of chunkBytes to chunkBytes, and a rest.
//
// It uses content-defined chunking: a chunk ends where a rolling hash of the last 64 bytes has a rare value. A change in
// one place therefore leaves the other chunks as they were, even if it moves them.
func Split(state []byte, chunkBytes int) (chunks [][]byte, rest []byte) {
	if len(state) <= inlineChunks*chunkBytes {
		return nil, state
	}
	for len(state) > chunkBytes {
		n := boundary(state[:chunkBytes])
		chunks = append(chunks, state[:n])
		state = state[n:]
	}
	return chunks, state
}

// boundary returns the length of the chunk at the start of b. The chunk ends at the first position after a quarter of b
// where the rolling hash is rare, or else at the end of b.
func boundary(b []byte) int {
	least := max(1, len(b)/4)
	rare := math.MaxUint64 / uint64(least)
	var hash uint64
	// The hash depends only on the last 64 bytes, so earlier ones are skipped.
	for i := max(0, least-64); i < len(b); i++ {
		hash = hash<<1 + scramble(b[i])
		if i >= least && hash < rare {
			return i
		}
	}
	return len(b)
}

// scramble maps a byte to a well-mixed 64-bit value, which is what the rolling hash in boundary adds for that byte.
func scramble(b byte) uint64 {
	high, low := bits.Mul64(uint64(b)+0x2545F4914F6CDD1D, (uint64(b)+1)*0x9E3779B97F4A7C15)
	return high ^ low
}
