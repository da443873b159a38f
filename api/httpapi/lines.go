package httpapi

import (
	"bytes"
	"encoding/base64"
	"io"
	"slices"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
)

// valuePiece is how much of a large value is encoded at a time. It is a multiple of 3, for base64.
const valuePiece = 24 << 10

// maxDoubled is the size up to which the text of a page doubles its memory. Beyond it, the unused part would matter.
const maxDoubled = 2 << 20

// isLarge reports whether a value is encoded in pieces.
func isLarge(value []byte) bool { return len(value) > 2*valuePiece }

// keepValue returns the bytes of a large value in memory that lasts until the response is written.
type keepValue func(value []byte) []byte

func cloneValue(value []byte) []byte {
	return append(memlimit.Allocate(len(value))[:0], value...)
}

// keepDelivered is for a value in a native.Delivery. The largest ones need no copy: they are too large to have been
// decompressed or pooled, so their memory is never reused.
func keepDelivered(value []byte) []byte {
	if len(value) > protocol.MaxDecompressed {
		return value
	}
	return cloneValue(value)
}

// messageLines is the text of a response. Large values are encoded only while they are written, because JSON makes a value
// up to six times as long and a slow client would keep all of that in memory.
type messageLines struct {
	text  []byte
	large []largeValue
	raw   int // bytes of the large values
	extra int // bytes of their encoding
}

// largeValue is a value whose encoding belongs at an index of the text.
type largeValue struct {
	at    int
	value []byte
	utf8  bool
}

// size is the number of bytes that writeTo writes.
func (l *messageLines) size() int { return len(l.text) + l.extra }

// memory returns the bytes that the response holds until it is written: the text, the large values, and the buffer in
// which one piece of a value is encoded.
func (l *messageLines) memory() int { return cap(l.text) + l.raw + min(l.extra, 6*valuePiece) }

// appendLine appends a record of a delivery as recordjson.AppendLine does.
func (l *messageLines) appendLine(topic string, partition uint32, record *protocol.Record) {
	// append grows a long slice by only a quarter, so it would copy a large page four times over.
	size := len(l.text)
	nearlyFull := cap(l.text)-size < size/16
	if nearlyFull && size <= maxDoubled {
		l.text = slices.Grow(l.text, size)
	}
	l.appendRecord(record, keepDelivered, func(dst []byte, r protocol.Record) []byte { return recordjson.AppendLine(dst, topic, partition, &r) })
}

// appendRecord appends the JSON that encode writes for a record, in which the headers must follow the value. A large
// value is not encoded yet: encode gets a placeholder, which is then cut out, and the value is recorded with its
// position for writeTo.
func (l *messageLines) appendRecord(record *protocol.Record, keep keepValue, encode func([]byte, protocol.Record) []byte) {
	if !isLarge(record.Value) {
		l.text = encode(l.text, *record)
		return
	}
	v := largeValue{value: keep(record.Value), utf8: utf8.Valid(record.Value)}
	short, placeholder := *record, ""
	short.Value = []byte{}
	// A byte that is not UTF-8 makes encode choose the field for base64. The placeholder is that byte's encoding.
	if !v.utf8 {
		short.Value, placeholder = []byte{0xFF}, "/w=="
	}
	start := len(l.text)
	l.text = encode(l.text, short)
	end := start + bytes.LastIndex(l.text[start:], []byte(`","headers":[`)) // within a string the quotes would be escaped
	v.at = end - len(placeholder)
	l.text, l.large, l.raw = slices.Delete(l.text, v.at, end), append(l.large, v), l.raw+len(v.value)
	if !v.utf8 {
		l.extra += base64.StdEncoding.EncodedLen(len(v.value))
		return
	}
	// The encoded size is needed before the write, and for text only encoding it can tell.
	for piece := range v.pieces {
		l.extra += len(piece)
	}
}

// join appends other, and shares its large values.
func (l *messageLines) join(other *messageLines) {
	for _, v := range other.large {
		v.at += len(l.text)
		l.large = append(l.large, v)
	}
	l.text, l.raw, l.extra = append(l.text, other.text...), l.raw+other.raw, l.extra+other.extra
}

// pieces yields the JSON encoding of the value in pieces, without the enclosing quotes: escaped text for UTF-8, cut
// between characters, and base64 otherwise. Each piece is valid until the next.
func (v *largeValue) pieces(yield func([]byte) bool) {
	var buffer, piece []byte
	for rest := v.value; len(rest) > 0; {
		n := min(len(rest), valuePiece)
		if v.utf8 {
			for n < len(rest) && !utf8.RuneStart(rest[n]) {
				n--
			}
			buffer = recordjson.AppendString(buffer[:0], rest[:n])
			piece = buffer[1 : len(buffer)-1]
		} else {
			buffer = base64.StdEncoding.AppendEncode(buffer[:0], rest[:n])
			piece = buffer
		}
		rest = rest[n:]
		if !yield(piece) {
			return
		}
	}
}

// writeTo writes the text, and encodes each large value in pieces at its position.
func (l *messageLines) writeTo(w io.Writer) error {
	from := 0
	for i := range l.large {
		v := &l.large[i]
		if _, err := w.Write(l.text[from:v.at]); err != nil {
			return err
		}
		for piece := range v.pieces {
			if _, err := w.Write(piece); err != nil {
				return err
			}
		}
		from = v.at
	}
	_, err := w.Write(l.text[from:])
	return err
}
