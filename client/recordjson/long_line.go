package recordjson

import (
	"encoding/base64"
	"io"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/protocol"
)

// valuePart is how much of a value is encoded at a time. It is a multiple of 3, so that base64 pads only the last part.
const valuePart = 48 << 10

// StreamLine is AppendLine in bounded memory: the text of a value can have six times its size. If the value is large,
// it writes dst and the beginning of the line to w, and returns only the rest.
//
// Errors: those of w.
func StreamLine(w io.Writer, dst []byte, topic string, partition uint32, r *protocol.Record) ([]byte, error) {
	if len(r.Value) <= valuePart {
		return AppendLine(dst, topic, partition, r), nil
	}
	dst = appendBytes(appendPlace(dst, topic, partition, r), "key", r.Key)
	field, appendPart := `,"value_base64":"`, appendBase64Part
	if utf8.Valid(r.Value) {
		field, appendPart = `,"value":"`, appendTextPart
	}
	dst = append(dst, field...)
	for rest := r.Value; len(rest) > 0; dst = dst[:0] {
		dst, rest = appendPart(dst, rest)
		if _, err := w.Write(dst); err != nil {
			return nil, err
		}
	}
	dst = AppendHeaders(append(dst, `","headers":`...), r.Headers)
	return append(dst, "}\n"...), nil
}

func appendBase64Part(dst, value []byte) (appended, rest []byte) {
	n := min(len(value), valuePart)
	return base64.StdEncoding.AppendEncode(dst, value[:n]), value[n:]
}

// appendTextPart ends the part between two characters.
func appendTextPart(dst, value []byte) (appended, rest []byte) {
	n := min(len(value), valuePart)
	for n < len(value) && !utf8.RuneStart(value[n]) {
		n++
	}
	return appendEscaped(dst, value[:n]), value[n:]
}
