package storage

import "sync/atomic"

// Readers add records to a log too, such as leases, acks and results, and without a size limit only the disk bounds
// those. A log's excess is the number of bytes by which they exceed its published bytes. The excess of all logs may be
// a multiple of the room that is left for publishes. Beyond that, the store reports Pressure, so that readers alone
// never use up that room.
const (
	highExcess     = 3 // times the room
	criticalExcess = 4

	// The room counts as at least the disk's size divided by this. A disk that something else has filled is no reason to
	// remove a few results.
	leastRoomShare = 32
)

// Pressure says how close some data is to filling the disk.
type Pressure uint8

// The levels of Pressure.
const (
	PressureNone     Pressure = iota
	PressureHigh              // it takes three quarters of the space that other data leaves
	PressureCritical          // it takes four fifths
)

// readerSpace is a store's estimate of the excess of its logs.
type readerSpace struct {
	excess   atomic.Int64 // appends raise it between two measurements
	mean     atomic.Int64 // of the logs that had any at the last measurement
	diskSize atomic.Int64 // 0 = unknown
	room     atomic.Int64 // free bytes above the reserve
}

// excess returns by how many bytes the records that readers cause, such as acks, exceed the published ones, or 0.
func (u Usage) excess() int64 { return max(0, u.Readers-u.Published) }

// measure recomputes the total excess of the logs, and its mean over those that have any. Appends only ever raise the
// total, so this corrects it. ReaderPressure uses the mean to spare the logs that contribute little.
func (r *readerSpace) measure(logs []*Log) {
	var sum, n int64
	for _, l := range logs {
		if excess := l.Usage().excess(); excess > 0 {
			sum += excess
			n++
		}
	}
	r.excess.Store(sum)
	r.mean.Store(sum / max(n, 1))
}

// PressureOf returns the Pressure of data that takes so many bytes of the disk. It does not ask the disk.
func (s *Store) PressureOf(bytes int64) Pressure {
	size := s.readers.diskSize.Load()
	room := max(s.readers.room.Load(), size/leastRoomShare)
	switch {
	case size == 0 || bytes/highExcess <= room:
		return PressureNone
	case bytes/criticalExcess <= room:
		return PressureHigh
	}
	return PressureCritical
}

// ReaderPressure returns the Pressure of the records of readers in all logs, or PressureNone if this log contributes
// little to it.
func (l *Log) ReaderPressure() Pressure {
	all := &l.store.readers
	pressure := l.store.PressureOf(all.excess.Load())
	if pressure == PressureNone || l.Usage().excess() <= all.mean.Load()/2 {
		return PressureNone
	}
	return pressure
}

// tooLargeToPrune reports whether the active segment has so many records of readers that a nearly full disk might have
// no room to prune it, which writes a copy that keeps some of them; mu is held.
func (l *Log) tooLargeToPrune() bool {
	_, readers := l.active.counted()
	size := l.store.readers.diskSize.Load()
	return size > 0 && readers > max(size/queueSegments, minQueueSegment)
}
