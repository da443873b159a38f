package kafka

import (
	"encoding/binary"
	"slices"

	pierrec "github.com/pierrec/lz4/v4"

	"github.com/millrace-mq/millrace/internal/lz4"
)

const (
	// lz4Header starts an LZ4 frame of independent blocks of up to lz4BlockSize, without checksums: the magic number, the
	// flags, the block size and the checksum of those two.
	lz4Header    = "\x04\x22\x4d\x18\x60\x50\xfb"
	lz4BlockSize = 256 << 10
	lz4Stored    = 1 << 31 // in the length of a block that is not compressed

	lz4FlagsAt         = 4
	lz4ContentChecksum = 0x04 // the flag for four bytes after the end mark
)

// appendLZ4Frame appends src compressed in the LZ4 frame format, which Kafka's batches use. The format is a header,
// blocks that each begin with their length, and an end mark. A block that does not shrink is stored as it is.
func appendLZ4Frame(dst, src []byte) []byte {
	dst = append(dst, lz4Header...)
	for block := range slices.Chunk(src, lz4BlockSize) {
		dst = slices.Grow(dst, 4+len(block))
		at := len(dst) + 4
		n, err := lz4.Encode(block, dst[at:at+len(block)])
		if err != nil { // it does not shrink
			dst = append(binary.LittleEndian.AppendUint32(dst, lz4Stored|uint32(len(block))), block...)
		} else {
			dst = binary.LittleEndian.AppendUint32(dst, uint32(n))[:at+n]
		}
	}
	return binary.LittleEndian.AppendUint32(dst, 0) // the end mark
}

// expandLZ4Blocks decodes the usual LZ4 frame, with independent blocks, straight into the capacity of dst. That saves the
// copies of the library's reader, and checksums that the batch's own makes unnecessary. It reports false for any other
// input, and if dst is too short.
func expandLZ4Blocks(dst, src []byte) ([]byte, bool) {
	if len(src) < len(lz4Header) || string(src[:lz4FlagsAt]) != lz4Header[:lz4FlagsAt] || src[lz4FlagsAt]&^lz4ContentChecksum != lz4Header[lz4FlagsAt] {
		return nil, false
	}
	trailer := 0
	if src[lz4FlagsAt]&lz4ContentChecksum != 0 {
		trailer = 4
	}
	for src = src[len(lz4Header):]; len(src) >= 4; {
		size := binary.LittleEndian.Uint32(src)
		src = src[4:]
		if size == 0 {
			return dst, len(src) == trailer
		}
		// The block is truncated, or is stored without compression, whose bit lz4Stored also makes the size too large.
		if uint64(size) > uint64(len(src)) {
			break
		}
		n, err := pierrec.UncompressBlock(src[:size], dst[len(dst):cap(dst)])
		if err != nil {
			break
		}
		dst, src = dst[:len(dst)+n], src[size:]
	}
	return nil, false
}
