package group

import "github.com/millrace-mq/millrace/client/internal/wire"

// recordsPerBlock is the number of records that a recordStore allocates at a time.
const recordsPerBlock = 128

// recordStore has a place for each record of a member's current batch, so that the loop may collect them. The next
// batch reuses the places.
//
// Ownership: the loop's.
//
// Bounds: the records of the largest batch; see maxBatchBytes.
type recordStore struct {
	blocks []*[recordsPerBlock]wire.Record
}

// at returns the place of the batch's record number n. Each number is first asked for after the one before it.
func (s *recordStore) at(n uint) *wire.Record {
	block := n / recordsPerBlock
	if block == uint(len(s.blocks)) {
		s.blocks = append(s.blocks, new([recordsPerBlock]wire.Record))
	}
	return &s.blocks[block][n%recordsPerBlock]
}
