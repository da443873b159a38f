package model

import "time"

// checkRealTime requires that a message which was confirmed before another was sent has the lower offset, even if
// different producers sent them.
func (s *Stream) checkRealTime(v *Verdict) {
	for _, partition := range s.Log.partitions() {
		var latest *Send // of the messages at lower offsets, the one that was sent last
		for _, e := range s.Log[partition] {
			m := s.Sends[e.Number]
			confirmedHere := m.Located && m.Address == e.Address && !m.Atomic && !s.mayBeLost(m)
			if latest != nil && confirmedHere {
				v.Require(!m.DoneBefore(latest.Start), "publish/real-time", "message %d at %v was confirmed at %v, and follows message %d, which was sent at %v",
					m.Number, e.Address, m.End, latest.Number, latest.Start)
			}
			if latest == nil || m.Start > latest.Start {
				latest = m
			}
		}
	}
}

// checkEnd requires that the end of a partition covers no message that was sent later, and does not go back. The log
// must reach that end.
func (s *Stream) checkEnd(v *Verdict, l Lookup) {
	if l.LogEnd > 0 {
		last := s.Sends[s.Log[l.Partition][l.LogEnd-1].Number]
		v.Require(last.Start <= l.End, "read/end", "partition %d ended at %d before message %d was sent", l.Partition, l.LogEnd, last.Number)
	}
	if !s.Standalone && !s.Calm(l.End) { // a deposed leader may have answered
		return
	}
	for _, earlier := range s.Lookups {
		wentBack := earlier.Partition == l.Partition && earlier.DoneBefore(l.Start) && earlier.LogEnd > l.LogEnd
		v.Require(!wentBack, "read/end", "partition %d ended at %d, and then at %d", l.Partition, earlier.LogEnd, l.LogEnd)
	}
}

// CheckReadable requires that a read of the whole topic got every message that was confirmed before it began.
func (s *Stream) CheckReadable(read Log, began time.Duration) (v Verdict) {
	for _, m := range s.Sends {
		e, found := read.at(m.Address)
		readable := found && e.Intact && e.Number == m.Number
		v.Require(readable || !m.DoneBefore(began), "read/visible", "message %d was confirmed at %v, and was not read there", m.Number, m.Address)
	}
	return v
}
