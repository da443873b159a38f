package kafka

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkabatch"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// What a native record has no field for is stored in up to two headers after the producer's own, in this order. Package
// protocol makes the same of a Kafka frame.
const (
	nullHeader = kafkabatch.NullHeader
	timeHeader = kafkabatch.TimeHeader

	timeHeaderSize = 3 + len(timeHeader) + 8
)

// storeHeaders reads the headers of a Kafka record from r and appends them to stored in the broker's form. That form
// has no null values and no timestamp per record, so extra headers at the end preserve those: nullHeader and, with
// keepTime, timeHeader. A reader strips a final header with such a name. So if the producer's own last header has one,
// an extra header is added even when it is not needed.
func storeHeaders(stored protocol.Headers, r *kbin.Reader, millis int64, keepTime bool) (_ protocol.Headers, err error) {
	nulls, last := make([]byte, 0, 16), ""
	for i, n := int32(0), r.VarintArrayLen(); i < n && err == nil && r.Ok(); i++ {
		last = r.UnsafeVarintString()
		value := r.VarintBytes()
		if value == nil {
			nulls = binary.BigEndian.AppendUint16(nulls, uint16(i))
		}
		stored, err = stored.Append(last, value)
	}
	if err == nil && (len(nulls) > 0 || last == nullHeader) {
		last = nullHeader
		stored, err = stored.Append(nullHeader, nulls)
	}
	if err == nil && (keepTime || last == timeHeader) {
		var stamp [8]byte
		binary.BigEndian.PutUint64(stamp[:], uint64(millis))
		stored, err = stored.Append(timeHeader, stamp[:])
	}
	return stored, err
}

// appendHeaders appends a stored record's headers in Kafka's encoding, and returns their number. The caller has already
// removed the timestamp header with kafkawire.TimestampOf. A final nullHeader is removed here, and the values whose
// indexes it lists become null again.
func appendHeaders(out []byte, stored protocol.Headers) (_ []byte, count int32) {
	stored, nulls, _ := kafkawire.CutLastHeader(stored, nullHeader)
	for name, value, rest, ok := stored.Next(); ok; name, value, rest, ok = rest.Next() {
		if len(value) == 0 && len(nulls) >= 2 && int32(binary.BigEndian.Uint16(nulls)) == count {
			value, nulls = nil, nulls[2:]
		}
		out = kbin.AppendVarintBytes(kbin.AppendVarintBytes(out, name), value)
		count++
	}
	return out, count
}
