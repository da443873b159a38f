package partition

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/storage"
)

// Versions of a checkpoint body. Version 1 is the body of one OFFSET record. Version 2 adds queues and delayed
// messages, 3 owners, 4 producers, 5 removed generations, 6 the places of relocated messages and 7 the time:
//
//	version u8 | offsets part | owners part | count u32 | count × ( removed u32 ) | newest u32 | expires u8 |
//	book part | count u32 | count × ( SUBSCRIPTION record part | queue part ) | producers part |
//	at i64, ns since 1970
//	part = length u32 | bytes        owners = as many OWNER record parts as there are
const (
	CheckpointOffsets   = 1
	CheckpointViews     = 2
	CheckpointOwners    = 3
	CheckpointProducers = 4
	CheckpointRemoved   = 5
	CheckpointCarried   = 6
	CheckpointDated     = 7

	// checkpointTrimmed is version 7 followed by a part with the last TRIM record. Only clusters write it.
	checkpointTrimmed = 8

	// checkpointSectioned is version 8, whose TRIM part may be empty, followed by one or more ( tag u8 | part ). It is
	// written only when a section has content.
	checkpointSectioned = 9

	CheckpointNewest = checkpointSectioned
)

// ErrCheckpointFormat is wrapped by every error of ReadCheckpoint. The file's checksum was right, so it means a bug, or
// together with storage.ErrNewer a later version. A later format needs a new version or section to be told from a bug.
var ErrCheckpointFormat = errors.New("checkpoint: unknown body format")

// CheckpointBody is what a checkpoint holds.
type CheckpointBody struct {
	Offsets   []byte   // the body of an OFFSET record; the last entry of a group is its position
	Owners    [][]byte // OWNER records
	Removed   []uint32 // generations of subscriptions
	Newest    uint32   // generation
	Expires   bool     // a message with an expiry was seen
	Book      []byte   // the delay queue; nil = none
	Queues    []CheckpointQueue
	Producers []byte // nil = none
	At        int64  // when it was written, ns since 1970; 0 = unknown

	trim     []byte // nil = none
	sections []storedSection
}

// CheckpointQueue is one subscription.
type CheckpointQueue struct {
	Subscription []byte // a SUBSCRIPTION record
	State        []byte
}

// AppendCheckpointHead appends version 7.
func AppendCheckpointHead(dst []byte) []byte { return append(dst, CheckpointDated) }

// AppendCheckpointPart appends what f appends, preceded by its length.
func AppendCheckpointPart(dst []byte, f func([]byte) []byte) []byte {
	at := len(dst)
	dst = f(append(dst, 0, 0, 0, 0))
	binary.BigEndian.PutUint32(dst[at:], uint32(len(dst)-at-4))
	return dst
}

// ReadCheckpoint decodes a body of any version.
//
// Ownership: the parts alias b. Bounds: memory is proportional to len(b). Errors: ErrCheckpointFormat.
func ReadCheckpoint(b []byte) (body CheckpointBody, err error) {
	if len(b) == 0 {
		return body, fmt.Errorf("%w: it is empty", ErrCheckpointFormat)
	}
	version := b[0]
	switch {
	case version == CheckpointOffsets:
		return CheckpointBody{Offsets: b[1:]}, nil
	case version > CheckpointNewest:
		return body, fmt.Errorf("%w: %w: version %d", storage.ErrNewer, ErrCheckpointFormat, version)
	case version < CheckpointViews:
		return body, fmt.Errorf("%w: version %d", ErrCheckpointFormat, version)
	}
	c := checkpointReader{b: b[1:]}
	body.Offsets = c.part()
	if version >= CheckpointOwners {
		for list := (checkpointReader{b: c.part()}); len(list.b) > 0; {
			body.Owners = append(body.Owners, list.part())
			c.bad = c.bad || list.bad
			if list.bad {
				break
			}
		}
	}
	if version >= CheckpointRemoved {
		for n := c.count(4); n > 0; n-- {
			body.Removed = append(body.Removed, c.u32())
		}
	}
	body.Newest, body.Expires = c.u32(), c.u8() != 0
	body.Book = c.part()
	for n := c.count(8); n > 0 && !c.bad; n-- {
		body.Queues = append(body.Queues, CheckpointQueue{Subscription: c.part(), State: c.part()})
	}
	if version >= CheckpointProducers {
		body.Producers = c.part()
	}
	if version >= CheckpointDated {
		if b := c.take(8); b != nil {
			body.At = int64(binary.BigEndian.Uint64(b))
		}
	}
	if version >= checkpointTrimmed {
		body.trim = c.part()
	}
	if version >= checkpointSectioned {
		body.sections = c.sections()
		if len(body.trim) == 0 {
			body.trim = nil
		}
	}
	if c.bad || len(c.b) != 0 {
		return CheckpointBody{}, fmt.Errorf("%w: its parts do not match its size", ErrCheckpointFormat)
	}
	return body, nil
}

// checkpointReader decodes parts. Once bad is set, its results are meaningless.
type checkpointReader struct {
	b   []byte
	bad bool
}

func (c *checkpointReader) take(n int) []byte {
	if c.bad || n < 0 || n > len(c.b) {
		c.bad = true
		return nil
	}
	b := c.b[:n]
	c.b = c.b[n:]
	return b
}

func (c *checkpointReader) u8() uint8 {
	if b := c.take(1); b != nil {
		return b[0]
	}
	return 0
}

func (c *checkpointReader) u32() uint32 {
	if b := c.take(4); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

func (c *checkpointReader) u64() uint64 {
	if b := c.take(8); b != nil {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

func (c *checkpointReader) uvarint() uint64 {
	v, n := binary.Uvarint(c.b)
	c.bad = c.bad || n <= 0
	c.take(n)
	return v
}

func (c *checkpointReader) varint() int64 {
	v, n := binary.Varint(c.b)
	c.bad = c.bad || n <= 0
	c.take(n)
	return v
}

// count reads how many items of at least size bytes follow.
func (c *checkpointReader) count(size int) uint32 {
	n := c.u32()
	if uint64(n)*uint64(size) > uint64(len(c.b)) {
		c.bad = true
		return 0
	}
	return n
}

func (c *checkpointReader) part() []byte { return c.take(int(c.u32())) }
