package wire

// flights is the unanswered runs of a connection by handle, oldest first. Those of the handle that sent first,
// which mostly stays the only one, are found without the map.
type flights struct {
	handle uint32 // of first; 0 = nothing was sent yet
	first  Fifo[*Run]
	others map[uint32]*Fifo[*Run]
}

// find returns the runs of a handle; nil or empty when there are none.
func (f *flights) find(handle uint32) *Fifo[*Run] {
	if handle == f.handle {
		return &f.first
	}
	return f.others[handle]
}

// add enters the newest run of its handle, which is not 0.
func (f *flights) add(r *Run) {
	if f.handle == 0 {
		f.handle, f.others = r.Handle, make(map[uint32]*Fifo[*Run])
	}
	q := f.find(r.Handle)
	if q == nil {
		q = new(Fifo[*Run])
		f.others[r.Handle] = q
	}
	q.Push(r)
}
