package coordinator

import "github.com/millrace-mq/millrace/broker/group"

// retired is the sum of the counts of discarded coordinators, so that the totals never decrease. The groups' mu guards
// it.
type retired struct{ group.Counts }

// add adds the event counts of one group, such as moved partitions and expired members, to the sum. The metrics report
// these counts as totals over all groups.
func (r *retired) add(c group.Counts) {
	r.Targets += c.Targets
	r.Moves += c.Moves
	r.Granted += c.Granted
	r.Paused += c.Paused
	r.Forced += c.Forced
	r.Failed += c.Failed
	r.Expired += c.Expired
}

// retire adds the counts of a discarded coordinator to s.retired, once. Its machine no longer changes, so its lock is
// not needed. s.mu is held.
func (s *Groups) retire(g *coordinator) {
	if !g.counted {
		g.counted = true
		s.retired.add(g.machine.Counts())
	}
}

// Counts returns the totals of all groups since New, including those that no longer have members. They never
// decrease.
func (s *Groups) Counts() group.Counts {
	s.mu.Lock()
	sum := s.retired
	list := make([]*coordinator, 0, len(s.byName))
	for _, g := range s.byName {
		list = append(list, g)
	}
	s.mu.Unlock()
	for _, g := range list { // a coordinator that retires meanwhile is not in sum yet, so none counts twice
		g.mu.Lock()
		sum.add(g.machine.Counts())
		g.mu.Unlock()
	}
	return sum.Counts
}

// EachGroup calls f for each group that has members.
func (s *Groups) EachGroup(f func(name string, members int)) {
	for _, g := range s.list() {
		g.mu.Lock()
		n := g.machine.Members() + g.classic.status.Members // none when it is gone
		g.mu.Unlock()
		if n > 0 {
			f(g.name, n)
		}
	}
}
