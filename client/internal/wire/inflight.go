package wire

// inFlightRuns holds the unanswered runs of a connection by handle, oldest first. A handle without such runs has no
// entry. A connection that uses one handle at a time never touches the map.
type inFlightRuns struct {
	first  runList
	others map[uint32]runList
}

// runList is the runs of one handle, linked by Run.next.
type runList struct{ head, tail *Run }

func (c runList) of(handle uint32) bool { return c.head != nil && c.head.Handle == handle }

func (c runList) with(r *Run) runList {
	if c.head == nil {
		return runList{r, r}
	}
	c.tail.next = r
	return runList{c.head, r}
}

// add appends r to the runs of its handle.
func (f *inFlightRuns) add(r *Run) {
	r.next = nil
	if f.first.of(r.Handle) {
		f.first = f.first.with(r)
		return
	}
	c, ok := f.others[r.Handle]
	if !ok && f.first.head == nil {
		f.first = runList{r, r}
		return
	}
	if f.others == nil {
		f.others = make(map[uint32]runList)
	}
	f.others[r.Handle] = c.with(r)
}

// oldest returns the oldest run of a handle, or nil. If remove is true, it also removes the run.
func (f *inFlightRuns) oldest(handle uint32, remove bool) *Run {
	r := f.first.head
	if f.first.of(handle) {
		if remove {
			f.first.head = r.next
		}
		return r
	}
	c := f.others[handle]
	switch {
	case c.head == nil || !remove:
	case c.head.next == nil:
		delete(f.others, handle)
	default:
		f.others[handle] = runList{c.head.next, c.tail}
	}
	return c.head
}
