package coordinator

import "slices"

// Membership returns the number of a group's members and the topics that they read. It asks no other node.
func (s *Groups) Membership(name string) (members int, topics []string) {
	g := s.lockExisting(name)
	if g == nil {
		return 0, nil
	}
	defer g.unlock()
	list, _ := g.view()
	for i := range list {
		topics = append(topics, list[i].Topics...)
	}
	slices.Sort(topics)
	return len(list), slices.Compact(topics)
}
