package reader

import "github.com/millrace-mq/millrace/client/internal/wire"

// This file keeps the recent records of a read valid, so that the application can collect them, as it can those of a
// group's batch. Memory is reused only after another recentRecords records or recentBytes bytes.

const (
	recentRecords = 1000
	recentBytes   = 1 << 20

	ringSize = 1024 // above recentRecords, and a power of two for a cheap remainder
)

// place is where one record is decoded. Both pointers refer to the same memory.
type place[R any] struct {
	out *R
	rec *wire.Record
}

// ring has the places of the recent records. It grows with use, because many reads want only a few records.
type ring[R any] struct {
	topic   string
	view    func(*R) *wire.Record
	places  []place[R]
	cleared uint64 // no record before this number refers to a buffer
}

// at returns the place of the read's record number n. Each number is first asked for after the one before it.
func (g *ring[R]) at(n uint64) place[R] {
	i := int(n % ringSize)
	if i == len(g.places) {
		g.grow()
	}
	return g.places[i]
}

// clearBefore removes the bytes of the records before number end, which would otherwise keep their buffers in memory
// until the places are reused. read is the number of records so far.
func (g *ring[R]) clearBefore(end, read uint64) {
	oldest := read - min(read, ringSize)
	for g.cleared = max(g.cleared, oldest); g.cleared < end; g.cleared++ {
		rec := g.places[g.cleared%ringSize].rec
		rec.Key, rec.Headers, rec.Value = nil, nil, nil
	}
}

// grow doubles the number of places.
func (g *ring[R]) grow() {
	block := make([]R, max(1, len(g.places)))
	for i := range block {
		rec := g.view(&block[i])
		rec.Topic = g.topic
		g.places = append(g.places, place[R]{&block[i], rec})
	}
}

// recentBuffers holds the buffers that have been read, for as long as recent records may refer to them.
//
// Bounds: recentBytes, besides the oldest buffer and the newest.
type recentBuffers[B any] struct {
	buffers wire.Fifo[recentBuffer[B]]
	bytes   int
	expired uint64 // no record before this number is recent
}

type recentBuffer[B any] struct {
	buffer B
	size   int
	read   uint64 // the number of records that were read up to its end
}

// add takes a buffer of which size bytes were read. read is the number of records so far.
func (k *recentBuffers[B]) add(buffer B, size int, read uint64) {
	k.buffers.Push(recentBuffer[B]{buffer, size, read})
	k.bytes += size
}

// takeUnused removes and returns the oldest buffer, unless it has recent records. read is the number of records so far.
func (k *recentBuffers[B]) takeUnused(read uint64) (buffer B, ok bool) {
	if k.buffers.Len() == 0 {
		return buffer, false
	}
	oldest := &k.buffers.All()[0]
	isRecent := read-oldest.read < recentRecords && k.bytes-oldest.size < recentBytes
	if isRecent {
		return buffer, false
	}
	k.bytes -= oldest.size
	k.expired = oldest.read
	return k.buffers.Pop().buffer, true
}
