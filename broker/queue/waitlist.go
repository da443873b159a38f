package queue

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// waitList holds the offsets of the messages of one key and lane that wait for the key, in ascending order. insert and
// remove shift the shorter side, so both take constant time at either end.
type waitList struct {
	hash    uint64
	offsets []uint64 // those before head are unused
	head    int
	lane    protocol.Lane

	// The list's place in turns.
	standing standing
	position int32 // in its heap
	counted  int   // its part of turns.counts
	turn     int64 // from turns.clock; 0 = none yet
	rank     int64 // the order of its heap
}

func (l *waitList) waiting() []uint64 { return l.offsets[l.head:] }

func (l *waitList) insert(offset uint64) {
	list := l.waiting()
	i, _ := slices.BinarySearch(list, offset)
	if l.head == 0 || i > len(list)/2 {
		l.offsets = slices.Insert(l.offsets, l.head+i, offset)
		return
	}
	l.head--
	copy(l.waiting(), list[:i])
	l.waiting()[i] = offset
}

func (l *waitList) remove(offset uint64) {
	list := l.waiting()
	i, _ := slices.BinarySearch(list, offset)
	if i > len(list)/2 {
		l.offsets = slices.Delete(l.offsets, l.head+i, l.head+i+1)
		return
	}
	copy(list[1:], list[:i])
	if l.head++; l.head > 64 && l.head > len(list) {
		l.offsets, l.head = slices.Clone(l.offsets[l.head-1:]), 1 // keep a free slot in case an offered message is set aside again
	}
}
