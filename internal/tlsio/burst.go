package tlsio

import "encoding/binary"

// minBurst is the length in bytes from which a burst is worth a buffer.
const minBurst = MaxRecord / 2

// burst follows the lengths of received records, to tell a transfer from an idle connection. A burst lasts until a read
// ends between two records. Until then more input must follow, so a read may wait for it with a buffer.
type burst struct {
	bytes      int     // received so far, up to minBurst
	header     [5]byte // of the next record: type, version and length
	headerSize int     // the received part of header
	missing    int     // bytes of the current record's body
}

// isLong reports whether a burst is in progress that is worth a buffer.
func (b *burst) isLong() bool { return b.bytes == minBurst }

// add follows the TLS record boundaries through the bytes of one read from the socket. If the read ends inside a
// record, more must follow, and the burst goes on. If it ends exactly between two records, the burst is over.
func (b *burst) add(received []byte) {
	b.bytes = min(b.bytes+len(received), minBurst)
	for len(received) > b.missing {
		received = received[b.missing:]
		b.missing = 0
		n := copy(b.header[b.headerSize:], received)
		received = received[n:]
		b.headerSize += n
		if b.headerSize == len(b.header) {
			b.headerSize = 0
			b.missing = int(binary.BigEndian.Uint16(b.header[3:]))
		}
	}
	b.missing -= len(received)
	if b.missing == 0 && b.headerSize == 0 {
		b.bytes = 0
	}
}
