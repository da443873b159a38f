package txnidstate

import (
	"container/list"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
)

// This file divides a coordinator among its users. Each must leave room in proportion to what it holds, so the user with
// the most IDs or partitions is refused first.

// headroomRatio is how much a user may hold for each place that stays free. One user can fill seven eighths of a table.
const headroomRatio = 7

// CrowdedIDs is the number of IDs from which health warns of a coordinator. No user is refused below it.
const CrowdedIDs = MaxIDs * 3 / 4

// usage is what one user has in a table.
type usage struct {
	user       string
	ids        int
	partitions int       // of its open transactions
	idle       list.List // of *holder, in the order of Table.idle
}

// headroom returns how much of a shared limit a user must leave to others, given the amount that the user already
// holds. Without authentication there are no others.
func headroom(user string, held int) int {
	if user == "" {
		return 0
	}
	return held / headroomRatio
}

// join adds a transactional ID and its partitions to the counts of its user, which decide whom the table refuses or
// evicts first.
func (t *Table) join(h *holder) {
	s := t.usages[h.User]
	if s == nil {
		if t.usages == nil {
			t.usages = make(map[string]*usage)
		}
		s = &usage{user: h.User}
		t.usages[h.User] = s
	}
	s.ids++
	s.partitions += len(h.targets)
	h.usage = s
}

// leave takes a transactional ID and its partitions out of the counts of its user, and forgets a user who has no ID
// left.
func (t *Table) leave(h *holder) {
	s := h.usage
	s.ids--
	s.partitions -= len(h.targets)
	if s.ids == 0 {
		delete(t.usages, s.user)
	}
}

func (t *Table) idsOf(user string) int {
	if s := t.usages[user]; s != nil {
		return s.ids
	}
	return 0
}

// RoomFor returns the memory that must be free for a new ID, including what its user must leave to others.
//
// Errors: Quota if the table has no place for it.
func (t *Table) RoomFor(id, user string) (bytes int64, err error) {
	held := t.idsOf(user)
	reserved := headroom(user, held)
	if t.Len()+reserved < MaxIDs {
		return int64((1+reserved)*IDMemory + len(id) + len(user)), nil
	}
	detail := "transactional IDs of one coordinator that were used in the last hour"
	if user != "" {
		detail = fmt.Sprintf("the share of user %q in the %s", user, detail)
	}
	return 0, &protocol.Error{Code: protocol.Quota, Detail: detail, Actual: uint64(held) + 1, Limit: uint64(held),
		Setting: "transactional_ids", Hint: "reuse transactional IDs instead of creating new ones"}
}

// Evict forgets one transactional ID to make room for a new one of user, and reports whether it could. The ID must have
// been idle for MinRetention, and must not be keep. It is taken from the user with the most IDs, and never from one who
// has fewer than user, so that a heavy user cannot push out a light one.
func (t *Table) Evict(user, keep string, now int64) bool {
	var chosen *holder
	usersIDs := t.idsOf(user)
	for _, s := range t.usages {
		if s.ids < usersIDs || chosen != nil && !s.exceeds(chosen.usage) {
			continue
		}
		if h := s.oldestIdle(keep); h != nil && h.idleFor(MinRetention, now) {
			chosen = h
		}
	}
	if chosen != nil {
		t.remove(chosen)
	}
	return chosen != nil
}

// exceeds orders usages by size, and equal ones by name.
func (s *usage) exceeds(other *usage) bool {
	if s.ids != other.ids {
		return s.ids > other.ids
	}
	return s.user < other.user
}

// oldestIdle returns nil if the user has no idle ID other than keep.
func (s *usage) oldestIdle(keep string) *holder {
	for e := s.idle.Front(); e != nil; e = e.Next() {
		if h := e.Value.(*holder); h.ID != keep {
			return h
		}
	}
	return nil
}
