package jobwire

import (
	"encoding/binary"
	"encoding/hex"
	"strings"
	"time"
)

// TimeOfID returns the time in a message ID that is a UUID of version 7 (RFC 9562), with or without its hyphens.
func TimeOfID(id string) (at time.Time, ok bool) {
	const size, version, variant = 16, 7, 2
	uuid, err := hex.DecodeString(strings.ReplaceAll(id, "-", ""))
	if err != nil || len(uuid) != size || uuid[6]>>4 != version || uuid[8]>>6 != variant {
		return time.Time{}, false
	}
	at = time.UnixMilli(int64(binary.BigEndian.Uint64(uuid) >> 16))
	return at, at.Year() < 2262 // later times have no value in nanoseconds
}
