package settings

import (
	"encoding/binary"
	"slices"
)

// textBit is set in the id of a field whose value is text. Such a field takes several items of a list, all with its id:
// first the length in bytes, then eight bytes in each, padded with zeros. So it has the layout of numbers, and whatever
// copies a list also copies the texts that it does not know.
const textBit = 0x4000

// TextItems returns how many items a text of n bytes takes.
func TextItems(n int) int { return 1 + (n+7)/8 }

// EncodeText returns the values of the items of a text.
func EncodeText(text string) []uint64 {
	values := []uint64{uint64(len(text))}
	for chunk := range slices.Chunk([]byte(text), 8) {
		var padded [8]byte
		copy(padded[:], chunk)
		values = append(values, binary.BigEndian.Uint64(padded[:]))
	}
	return values
}

// DecodeText is the inverse of EncodeText. It refuses values that EncodeText does not return.
func DecodeText(values []uint64) (text string, ok bool) {
	if len(values) == 0 {
		return "", false
	}
	var padded []byte
	for _, value := range values[1:] {
		padded = binary.BigEndian.AppendUint64(padded, value)
	}
	text = string(padded[:min(values[0], uint64(len(padded)))])
	return text, slices.Equal(values, EncodeText(text))
}
