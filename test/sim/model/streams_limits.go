package model

import (
	"cmp"
	"slices"
	"time"
)

// idResolution is how much longer than its window an ID may be remembered.
const idResolution = time.Second

// entriesWithIDs returns the messages of a partition that have an ID.
func (s *Stream) entriesWithIDs(partition uint32) []Entry {
	return slices.DeleteFunc(slices.Clone(s.Log[partition]), func(e Entry) bool { return s.Sends[e.Number].ID == "" })
}

// checkIDs checks that the topic remembers its IDs for their window, also after it has gained partitions, and that no
// partition remembers more of them than its limit.
func (s *Stream) checkIDs(v *Verdict) {
	surely := s.IDWindow - s.Slack
	var all []Entry
	for _, partition := range s.Log.partitions() {
		entries := s.entriesWithIDs(partition)
		for i, e := range entries {
			v.Require(i < s.MaxIDs || e.At-entries[i-s.MaxIDs].At >= surely, "id/limit", "%v is beyond the limit of %d IDs", e.Address, s.MaxIDs)
		}
		all = append(all, entries...)
	}
	slices.SortStableFunc(all, func(a, b Entry) int { return cmp.Compare(a.At, b.At) })
	previous := map[string]Entry{}
	for _, e := range all {
		id := s.Sends[e.Number].ID
		first, repeated := previous[id]
		v.Require(!repeated || e.At-first.At >= surely, "id/window", "ID %s is stored at %v and, %v later, at %v", id, first.Address, e.At-first.At, e.Address)
		previous[id] = e
	}
	for _, m := range s.Sends {
		recognized := m.ID != "" && m.Duplicate || m.Refusal == IDConflict
		e, found := s.Log.at(m.Address)
		if !recognized || !found && s.mayLoseVisible() {
			continue
		}
		if m.Refusal == IDConflict && !s.mayLoseVisible() {
			first := s.Sends[e.Number]
			v.Require(found && first.ID == m.ID && first.Value != m.Value, "id/conflict", "message %d has no conflict with %v", m.Number, m.Address)
		}
		expired := s.Calm(m.End) && m.Start > e.At+s.IDWindow+s.Slack+idResolution
		v.Require(!expired, "id/window", "message %d was matched with %v, whose window had ended", m.Number, m.Address)
	}
}

// mayHaveAllIDs reports whether a partition may have lacked room for the IDs of the request that had a message.
func (s *Stream) mayHaveAllIDs(m *Send) bool {
	companions := 0
	for _, other := range s.Sends {
		if other != m && other.ID != "" && other.Producer == m.Producer && other.Start <= m.End && other.End >= m.End {
			companions++
		}
	}
	return slices.ContainsFunc(s.Log.partitions(), func(partition uint32) bool {
		remembered := companions
		for _, e := range s.entriesWithIDs(partition) {
			if e.At <= m.End+s.Slack && e.At+s.IDWindow+s.Slack+idResolution >= m.Start {
				remembered++
			}
		}
		return remembered >= s.MaxIDs
	})
}

// shareOf returns the backlog that one of so many partitions may have.
func (s *Stream) shareOf(partitions int) int { return (s.MaxBacklog + partitions - 1) / partitions }

// checkBacklog requires that a full partition accepted no publish.
func (s *Stream) checkBacklog(v *Verdict) {
	if s.MaxBacklog == 0 {
		return
	}
	limit := uint64(s.shareOf(s.Partitions) + s.LargestBatch - 1)
	for _, partition := range s.Log.partitions() {
		for _, e := range s.Log[partition] {
			committed := uint64(0)
			for _, c := range s.Commits {
				if c.Partition == partition && c.PossibleBy(e.At+s.Slack) {
					committed = max(committed, c.Offset)
				}
			}
			v.Require(s.Sends[e.Number].Atomic || e.Offset < committed+limit, "backlog/limit", "%v was accepted while the group was at %d", e.Address, committed)
		}
	}
}

// mayBeFull reports whether a partition may have been full during a call.
func (s *Stream) mayBeFull(call Call) bool {
	if s.Growth != nil && s.Growth.PossibleBy(call.End) { // the shares have shrunk
		return true
	}
	return slices.ContainsFunc(s.Log.partitions(), func(partition uint32) bool {
		committed := uint64(0)
		for _, c := range s.Commits {
			if c.Partition == partition && c.DoneBefore(call.Start) {
				committed = c.Offset
			}
		}
		last, found := s.Log.at(Address{partition, committed + uint64(s.shareOf(s.Partitions)) - 1})
		return found && last.At <= call.End+s.Slack
	})
}
