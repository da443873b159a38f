package group

import "github.com/millrace-mq/millrace/client/internal/wire"

// A recordStore allocates a block of records at a time. One record that is kept holds the bytes of its whole block in
// memory, so a block also ends at bytesPerBlock.
const (
	recordsPerBlock = 128
	bytesPerBlock   = 256 << 10
)

// recordStore allocates the records that a member hands out. It reuses none, so the application may keep them.
//
// Ownership: the loop's.
type recordStore struct {
	unused []wire.Record // of the current block
	bytes  int           // of its other records
}

// spare returns a record to decode into. It is the same one until keep is called.
func (s *recordStore) spare() *wire.Record {
	if len(s.unused) == 0 {
		s.unused, s.bytes = make([]wire.Record, recordsPerBlock), 0
	}
	return &s.unused[0]
}

// keep gives away the spare record.
func (s *recordStore) keep() {
	s.bytes += sizeOf(&s.unused[0])
	s.unused = s.unused[1:]
	if s.bytes >= bytesPerBlock {
		s.unused = nil
	}
}

func sizeOf(r *wire.Record) int { return len(r.Key) + len(r.Value) + len(r.Headers) }
