// Package checkpoint encodes and saves the state of a partition. Each feature contributes a Section.
package checkpoint

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/storage/sealed"
)

// Versions of a checkpoint body. Version 1 is the body of one OFFSET record. Version 2 adds queues and delayed
// messages, 3 owners, 4 producers, 5 removed generations, 6 the places of relocated messages and 7 the time:
//
//	version u8 | offsets part | owners part | count u32 | count × ( removed u32 ) | newest u32 | expires u8 |
//	book part | count u32 | count × ( SUBSCRIPTION record part | queue part ) | producers part |
//	at i64, ns since 1970
//	part = length u32 | bytes        owners = as many OWNER record parts as there are
const (
	VersionOffsets   = 1
	VersionViews     = 2
	VersionOwners    = 3
	VersionProducers = 4
	VersionRemoved   = 5
	VersionCarried   = 6
	VersionDated     = 7

	// versionTrimmed is version 7 followed by a part with the last TRIM record. Only clusters write it.
	versionTrimmed = 8

	// versionSectioned is version 8, whose TRIM part may be empty, followed by one or more ( tag u8 | part ). It is
	// written only when a section has content.
	versionSectioned = 9

	VersionNewest = versionSectioned
)

// ErrFormat is wrapped by every error of Read. The file's checksum was right, so the error means a bug, unless it also
// wraps sealed.ErrNewer, which means that a later release wrote the file. A new format must therefore use a new version
// or section, or it would look like a bug.
var ErrFormat = errors.New("checkpoint: unknown body format")

// Body is what a checkpoint holds.
type Body struct {
	Offsets   []byte   // the body of an OFFSET record; the last entry of a group is its position
	Owners    [][]byte // OWNER records
	Removed   []uint32 // generations of subscriptions
	Newest    uint32   // generation
	Expires   bool     // a message with an expiry was seen
	Book      []byte   // the delay queue; nil = none
	Queues    []Queue
	Producers []byte          // nil = none
	At        int64           // when it was written, ns since 1970; 0 = unknown
	Trim      []byte          // the last TRIM record; nil = none
	Sections  []StoredSection // the optional parts
}

// Queue is one subscription.
type Queue struct {
	Subscription []byte // a SUBSCRIPTION record
	State        []byte
}

// AppendHead begins the body of a checkpoint with its version byte, which AppendTail may raise.
func AppendHead(dst []byte) []byte { return append(dst, VersionDated) }

// AppendPart appends what f appends, preceded by its length.
func AppendPart(dst []byte, f func([]byte) []byte) []byte {
	at := len(dst)
	dst = f(append(dst, 0, 0, 0, 0))
	binary.BigEndian.PutUint32(dst[at:], uint32(len(dst)-at-4))
	return dst
}

// Read splits the body of a checkpoint into its parts. Each version of the format has added parts, so it reads those
// that the body's version has.
//
// Ownership: the parts alias b. Bounds: memory is proportional to len(b). Errors: ErrFormat.
func Read(b []byte) (body Body, err error) {
	if len(b) == 0 {
		return body, fmt.Errorf("%w: it is empty", ErrFormat)
	}
	version := b[0]
	switch {
	case version == VersionOffsets:
		return Body{Offsets: b[1:]}, nil
	case version > VersionNewest:
		return body, fmt.Errorf("%w: %w: version %d", sealed.ErrNewer, ErrFormat, version)
	case version < VersionViews:
		return body, fmt.Errorf("%w: version %d", ErrFormat, version)
	}
	c := Reader{Rest: b[1:]}
	body.Offsets = c.Part()
	if version >= VersionOwners {
		for list := (Reader{Rest: c.Part()}); len(list.Rest) > 0; {
			body.Owners = append(body.Owners, list.Part())
			c.Bad = c.Bad || list.Bad
			if list.Bad {
				break
			}
		}
	}
	if version >= VersionRemoved {
		for n := c.Count(4); n > 0; n-- {
			body.Removed = append(body.Removed, c.U32())
		}
	}
	body.Newest, body.Expires = c.U32(), c.U8() != 0
	body.Book = c.Part()
	for n := c.Count(8); n > 0 && !c.Bad; n-- {
		body.Queues = append(body.Queues, Queue{Subscription: c.Part(), State: c.Part()})
	}
	if version >= VersionProducers {
		body.Producers = c.Part()
	}
	if version >= VersionDated {
		if b := c.Take(8); b != nil {
			body.At = int64(binary.BigEndian.Uint64(b))
		}
	}
	if version >= versionTrimmed {
		body.Trim = c.Part()
	}
	if version >= versionSectioned {
		body.Sections = c.sections()
		if len(body.Trim) == 0 {
			body.Trim = nil
		}
	}
	if c.Bad || len(c.Rest) != 0 {
		return Body{}, fmt.Errorf("%w: its parts do not match its size", ErrFormat)
	}
	return body, nil
}

// Reader decodes parts. Once Bad is set, its results are meaningless.
type Reader struct {
	Rest []byte
	Bad  bool
}

// Take reads n bytes.
func (c *Reader) Take(n int) []byte {
	if c.Bad || n < 0 || n > len(c.Rest) {
		c.Bad = true
		return nil
	}
	b := c.Rest[:n]
	c.Rest = c.Rest[n:]
	return b
}

// U8 reads a byte.
func (c *Reader) U8() uint8 {
	if b := c.Take(1); b != nil {
		return b[0]
	}
	return 0
}

// U32 reads a big-endian number.
func (c *Reader) U32() uint32 {
	if b := c.Take(4); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

// U64 reads a big-endian number.
func (c *Reader) U64() uint64 {
	if b := c.Take(8); b != nil {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

// Uvarint reads a variable-length number.
func (c *Reader) Uvarint() uint64 {
	v, n := binary.Uvarint(c.Rest)
	c.Bad = c.Bad || n <= 0
	c.Take(n)
	return v
}

// Varint reads a signed variable-length number.
func (c *Reader) Varint() int64 {
	v, n := binary.Varint(c.Rest)
	c.Bad = c.Bad || n <= 0
	c.Take(n)
	return v
}

// Count reads the number of items in a list whose items take at least size bytes each. A number that cannot fit in the
// remaining bytes sets Bad, so that malformed input cannot cause a huge loop or allocation.
func (c *Reader) Count(size int) uint32 {
	n := c.U32()
	if uint64(n)*uint64(size) > uint64(len(c.Rest)) {
		c.Bad = true
		return 0
	}
	return n
}

// Part reads what AppendPart has appended.
func (c *Reader) Part() []byte { return c.Take(int(c.U32())) }
