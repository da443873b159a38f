// Package recordjson writes and reads the JSON form of a message, which `consume -o json`, `produce --input json`,
// the HTTP API and the outbox share.
package recordjson

import (
	"encoding/base64"
	"encoding/binary"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// AppendLine appends a record as one line:
//
//	{"topic":"t","partition":0,"offset":0,"timestamp":"…","key":…,"value":…,"headers":[{"name":"…","value":"…"}]}
//
// Bytes that are no UTF-8 stand in base64 under key_base64 and value_base64. A
// record without key has key null, a tombstone value null.
func AppendLine(dst []byte, topic string, partition uint32, r *protocol.Record) []byte {
	dst = AppendContent(appendPlace(dst, topic, partition, r), r)
	return append(dst, "}\n"...)
}

// appendPlace begins the object of a line with the fields that precede the content.
func appendPlace(dst []byte, topic string, partition uint32, r *protocol.Record) []byte {
	dst = AppendString(append(dst, `{"topic":`...), []byte(topic))
	dst = append(dst, `,"partition":`...)
	dst = strconv.AppendUint(dst, uint64(partition), 10)
	dst = append(dst, `,"offset":`...)
	dst = strconv.AppendUint(dst, r.Offset, 10)
	dst = append(dst, `,"timestamp":"`...)
	dst = appendRFC3339(dst, r.Timestamp)
	return append(dst, `",`...)
}

// AppendContent appends key, value and headers as fields of an object.
func AppendContent(dst []byte, r *protocol.Record) []byte {
	dst = appendBytes(dst, "key", r.Key)
	dst = appendBytes(append(dst, ','), "value", r.Value)
	dst = append(dst, `,"headers":`...)
	return AppendHeaders(dst, r.Headers)
}

// AppendHeaders appends headers as a list of objects with name and value.
func AppendHeaders(dst []byte, headers protocol.Headers) []byte {
	dst = append(dst, '[')
	first := true
	for name, value, rest, ok := headers.Next(); ok; name, value, rest, ok = rest.Next() {
		if !first {
			dst = append(dst, ',')
		}
		first = false
		dst = appendBytes(append(dst, '{'), "name", name)
		dst = appendBytes(append(dst, ','), "value", value)
		dst = append(dst, '}')
	}
	return append(dst, ']')
}

// appendBytes appends a field: text, base64 under another name, or null.
func appendBytes(dst []byte, name string, b []byte) []byte {
	dst = append(append(dst, '"'), name...)
	switch {
	case b == nil:
		return append(dst, `":null`...)
	case utf8.Valid(b):
		return AppendString(append(dst, `":`...), b)
	}
	dst = append(dst, `_base64":"`...)
	dst = base64.StdEncoding.AppendEncode(dst, b)
	return append(dst, '"')
}

// isPlain marks the bytes that a JSON string holds as they are. One lookup is faster than four comparisons.
var isPlain = func() (table [256]bool) {
	for c := ' '; c < utf8.RuneSelf; c++ {
		table[c] = c != '"' && c != '\\'
	}
	return table
}()

// plainWords returns the length of a prefix of s whose bytes are all plain. It examines eight at a time.
func plainWords(s []byte) (n int) {
	const ones = 0x0101010101010101
	for ; n+8 <= len(s); n += 8 {
		word := binary.LittleEndian.Uint64(s[n:])
		// Subtracting sets the top bit of a byte that is too small, and XOR turns a sought byte into 0.
		control := word - ones*' '
		quote := (word ^ ones*'"') - ones
		backslash := (word ^ ones*'\\') - ones
		if (word|control|quote|backslash)&(ones*utf8.RuneSelf) != 0 {
			break
		}
	}
	return n
}

// AppendString appends UTF-8 as a JSON string. Other bytes become U+FFFD.
//
// jsontext.AppendQuote takes four times as long for plain text, and does not escape U+2028 and U+2029.
func AppendString(dst, s []byte) []byte {
	return append(appendEscaped(append(dst, '"'), s), '"')
}

// appendEscaped is AppendString without the quotes.
func appendEscaped(dst, s []byte) []byte {
	const hex = "0123456789abcdef"
	from := 0
	for i := plainWords(s); i < len(s); {
		c := s[i]
		if isPlain[c] {
			i++
			continue
		}
		r, size := utf8.DecodeRune(s[i:])
		if c >= utf8.RuneSelf && (r != utf8.RuneError || size > 1) && r != '\u2028' && r != '\u2029' {
			i += size
			continue
		}
		dst = append(dst, s[from:i]...)
		switch {
		case c == '"', c == '\\':
			dst = append(dst, '\\', c)
		case c == '\n':
			dst = append(dst, `\n`...)
		case c == '\r':
			dst = append(dst, `\r`...)
		case c == '\t':
			dst = append(dst, `\t`...)
		default: // also U+2028 and U+2029, which end a line for some readers
			dst = append(dst, '\\', 'u', hex[r>>12&15], hex[r>>8&15], hex[r>>4&15], hex[r&15])
		}
		i += size
		from = i
	}
	return append(dst, s[from:]...)
}

// RFC3339 writes a time in ns since 1970; what an int64 cannot hold as a number.
func RFC3339(ns uint64) string {
	return string(appendRFC3339(make([]byte, 0, len(time.RFC3339Nano)), ns))
}

func appendRFC3339(dst []byte, ns uint64) []byte {
	if ns > 1<<63-1 {
		return strconv.AppendUint(dst, ns, 10)
	}
	return time.Unix(0, int64(ns)).UTC().AppendFormat(dst, time.RFC3339Nano)
}

// TimeText is RFC3339 for a time that may be missing: the zero time becomes "".
func TimeText(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339Nano)
}

// AppendCronContent is AppendContent for the message of a recurring schedule.
func AppendCronContent(dst []byte, s *client.Cron) (_ []byte, err error) {
	r := protocol.Record{Key: s.Key, Value: s.Value}
	for _, h := range s.Headers {
		if r.Headers, err = r.Headers.Append(h.Name, h.Value); err != nil {
			return nil, err
		}
	}
	return AppendContent(dst, &r), nil
}
