package delaystate

import "slices"

// maxOutgoing is the number of frames that an Outgoing keeps.
const maxOutgoing = 1024

// Outgoing keeps the due times of released messages until they are first sent, to measure how late they reach a
// consumer.
//
//	Add, offsets ascending ─▶ [ base │ due ] … ─▶ Take, for the range that is being sent
//
// Ownership: not safe for concurrent use. Bounds: the newest maxOutgoing frames, 16 bytes each; older ones are not
// measured. The zero value is ready for use.
type Outgoing struct {
	list []outgoing // ascending
}

type outgoing struct {
	base uint64 // first offset of the frame
	due  int64  // ns since 1970
}

// Add records a frame. If its base is not above the earlier ones, the log was truncated, and the earlier ones are
// forgotten.
func (o *Outgoing) Add(base uint64, due int64) {
	n := len(o.list)
	if n > 0 && o.list[n-1].base >= base {
		o.list, n = o.list[:0], 0
	}
	if n == maxOutgoing { // drop half, so that copying is rare
		o.list = o.list[:copy(o.list, o.list[n/2:])]
	}
	o.list = append(o.list, outgoing{base, due})
}

// Len is the number of recorded frames.
func (o *Outgoing) Len() int { return len(o.list) }

// Take calls f with the due time of each frame that begins in [from, to), and forgets it.
func (o *Outgoing) Take(from, to uint64, f func(due int64)) {
	at, _ := slices.BinarySearchFunc(o.list, from, func(e outgoing, base uint64) int {
		switch {
		case e.base < base:
			return -1
		case e.base > base:
			return 1
		}
		return 0
	})
	end := at
	for end < len(o.list) && o.list[end].base < to {
		f(o.list[end].due)
		end++
	}
	o.list = slices.Delete(o.list, at, end)
}
