package jobwire

import (
	"encoding/binary"
	"encoding/hex"
	"strings"
	"time"
)

// IDKind says what a message ID tells about its job.
type IDKind uint8

// The kinds. Both UUIDs (RFC 9562) start with 48 bits of milliseconds since 1970, and may lack their hyphens.
const (
	PlainID  IDKind = iota // has no time
	TimedID                // a UUID of version 7, which an application may use for several jobs
	UniqueID               // a UUID of version 8 with uniqueMark or callMark, which names one job: a Python task or a call
)

const (
	uuidSize    = 16 // bytes
	uuidVariant = 2  // the first two bits of the second half
)

// uniqueMark is the third group of a UniqueID. Its last 12 bits tell it from other applications' UUIDs of version 8.
const uniqueMark = 0x86d7

// ParseID recognizes the message IDs that are UUIDs with a time in them, and returns their kind and that time. The time
// lets a broker search the log for a job whose ID it has forgotten. Any other ID is a PlainID.
func ParseID(id string) (IDKind, time.Time) {
	const timedVersion = 7
	uuid, err := hex.DecodeString(strings.ReplaceAll(id, "-", ""))
	if err != nil || len(uuid) != uuidSize || uuid[8]>>6 != uuidVariant {
		return PlainID, time.Time{}
	}
	at := time.UnixMilli(int64(binary.BigEndian.Uint64(uuid) >> 16))
	mark := binary.BigEndian.Uint16(uuid[6:])
	switch {
	case at.Year() >= 2262: // such a time has no value in nanoseconds
	case uuid[6]>>4 == timedVersion:
		return TimedID, at
	case mark == uniqueMark, mark == callMark:
		return UniqueID, at
	}
	return PlainID, time.Time{}
}
