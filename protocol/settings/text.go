package settings

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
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
func DecodeText(values []uint64) (string, error) {
	if len(values) == 0 {
		return "", errors.New("it has no length")
	}
	if values[0] > math.MaxUint16 {
		return "", fmt.Errorf("it is longer than %d bytes", math.MaxUint16)
	}
	length := int(values[0])
	switch items := TextItems(length); {
	case len(values) < items:
		return "", fmt.Errorf("a text of %d bytes takes %d items, not %d", length, items, len(values))
	case len(values) > items:
		return "", errors.New("it is given more than once, or has items after its end")
	}
	var padded []byte
	for _, value := range values[1:] {
		padded = binary.BigEndian.AppendUint64(padded, value)
	}
	text := string(padded[:length])
	if !slices.Equal(values, EncodeText(text)) {
		return "", errors.New("it is not padded with zeros")
	}
	return text, nil
}
