package jobwire

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"strings"
	"time"
)

// A call is a job whose publisher waits for its result. It is an ordinary message with three additions: HeaderCall, a
// time to live that ends when the caller gives up, and an ID from NewCallID.

// HeaderCall names the queue that is asked. That queue attempts the message once, unless it has its own limit, and
// writes no dead letter for it. The header counts only on a message with a time to live, so that a copy which a handler
// forwards is an ordinary job.
const HeaderCall = "x-call"

// DefaultCallTimeout is how long a caller waits unless it has its own limit.
const DefaultCallTimeout = 30 * time.Second

// callMark is the third group of a call's ID. Only that group has hyphens around it, because some of the hashes and UUIDs
// that applications use as IDs have the same digits there.
const (
	callMark = 0x8ca1
	markText = "-8ca1-"
	markAt   = 12
)

// NewCallID returns the ID of a new call, which is a UniqueID. Nobody can guess it, so a user who knows it may read the
// call's outcome without the right to read the topic.
func NewCallID(now time.Time) string {
	var uuid [uuidSize]byte
	binary.BigEndian.PutUint64(uuid[:], uint64(now.UnixMilli())<<16)
	rand.Read(uuid[8:]) // it never fails
	uuid[8] = uuidVariant<<6 | uuid[8]>>2
	return hex.EncodeToString(uuid[:6]) + markText + hex.EncodeToString(uuid[8:])
}

// IsCallID reports whether id has the form that NewCallID gives it.
func IsCallID(id string) bool {
	return len(id) == 2*uuidSize+len("--") && strings.HasPrefix(id[markAt:], markText)
}

// IsCall reports whether the selector names a call by its ID alone.
func (s Selector) IsCall() bool { return s.ByID() && IsCallID(s.ID) }
