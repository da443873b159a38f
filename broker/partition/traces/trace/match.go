package trace

import "github.com/millrace-mq/millrace/protocol"

// Match appends to dst the offsets of the records of a message frame that have the key value
// (TraceKey), or the header name with that value (TraceHeader). Other kinds match nothing, nor do
// control records and records that the client packed.
//
// Errors: BadFrame when the records do not follow the format; what was found before is returned.
func Match(dst []uint64, frame protocol.Frame, kind protocol.TraceKind, name, value string) ([]uint64, error) {
	if kind != protocol.TraceKey && kind != protocol.TraceHeader {
		return dst, nil
	}
	it := protocol.Records(frame)
	for it.Next() {
		r := &it.Record
		if kind == protocol.TraceKey && r.Key != nil && string(r.Key) == value || kind == protocol.TraceHeader && hasHeader(r.Headers, name, value) {
			dst = append(dst, r.Offset)
		}
	}
	return dst, it.Err()
}

// hasHeader tells whether any header of that name has the value.
func hasHeader(h protocol.Headers, name, value string) bool {
	for n, v, rest, ok := h.Next(); ok; n, v, rest, ok = rest.Next() {
		if string(n) == name && string(v) == value {
			return true
		}
	}
	return false
}
