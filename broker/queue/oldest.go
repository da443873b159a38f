package queue

// OldestReady returns the lowest ready offset. ok is false if no message is ready.
//
// Bounds: it skips leased and retrying messages below that offset 4,096 at a time.
func (q *Queue) OldestReady() (offset uint64, ok bool) {
	if q.ready == 0 {
		return 0, false
	}
	if q.leased == 0 && q.retrying == 0 {
		return q.floor, true // the floor is the oldest unsettled message, and all unsettled messages are ready
	}
	for base, stop := q.nextWindow(q.floor, q.end, stateReady); base < q.end; base, stop = q.nextWindow(stop, q.end, stateReady) {
		for _, p := range q.piecesIn(base, stop, stateReady) {
			return p.base, true
		}
	}
	return 0, false
}
