package group

import "github.com/millrace-mq/millrace/client/internal/wire"

// recordsPerBlock is the number of records that a recordStore allocates at a time.
const recordsPerBlock = 128

// recordStore has a place for each record of a member's current batch or call, so that the loop may collect them. The
// next one reuses the places.
//
// Ownership: the loop's.
//
// Bounds: the records of the largest batch or call; see maxBatchBytes and maxCallRecords.
type recordStore struct {
	places []*wire.Record
}

// at returns the place of record number n. Each number is first asked for after the one before it.
func (s *recordStore) at(n int) *wire.Record {
	if n == len(s.places) {
		s.grow()
	}
	return s.places[n]
}

func (s *recordStore) grow() {
	block := new([recordsPerBlock]wire.Record)
	for i := range block {
		s.places = append(s.places, &block[i])
	}
}
