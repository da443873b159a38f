package trace

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/protocol"
)

// Most LEASE and SETTLE records that a trace reads are about other messages, and decoding a record allocates its
// strings. The two functions below therefore look only at the offsets. They return true for a malformed body, so that
// decoding it reports the error.

// leaseConcerns tells whether a LEASE record grants a watched message.
//
//	generation u32 | consumer u64 | holder str | deadline u64 | count u32 | count × ( lease u64 | base u64 | records u32 | attempt u16 )
func (f *Finder) leaseConcerns(b []byte) bool {
	// The record is scanned without decoding it. A malformed one counts as a match, so that the caller's Decode reports
	// it.
	if len(b) < 14 {
		return true
	}
	holder := int(binary.BigEndian.Uint16(b[12:]))
	if len(b) < 14+holder+12 {
		return true
	}
	count := binary.BigEndian.Uint32(b[14+holder+8:])
	b = b[14+holder+12:]
	if count > protocol.MaxGrants || len(b) != int(count)*protocol.GrantSize {
		return true
	}
	for ; len(b) > 0; b = b[protocol.GrantSize:] {
		if len(f.within(binary.BigEndian.Uint64(b[8:]), binary.BigEndian.Uint32(b[16:]))) > 0 {
			return true
		}
	}
	return false
}

// settledSize is the length in bytes of an item of a SETTLE record without its reason.
const settledSize = 33

// settleConcerns tells whether a SETTLE record names a watched message.
//
//	generation u32 | count u32 | count × ( verb u8 | lease u64 | base u64 | records u32 | attempts u16 | at u64 | reason str )
func (f *Finder) settleConcerns(b []byte) bool {
	// The record is scanned without decoding it. A malformed one counts as a match, so that the caller's Decode reports
	// it.
	if len(b) < 8 {
		return true
	}
	count := binary.BigEndian.Uint32(b[4:])
	b = b[8:]
	for ; count > 0; count-- {
		if len(b) < settledSize {
			return true
		}
		size := settledSize + int(binary.BigEndian.Uint16(b[31:]))
		if len(b) < size || len(f.within(binary.BigEndian.Uint64(b[9:]), binary.BigEndian.Uint32(b[17:]))) > 0 {
			return true
		}
		b = b[size:]
	}
	return len(b) != 0
}
