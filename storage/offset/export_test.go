package offset

// Known reports whether the group is in any partition.
func (t *Table) Known(group string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.names[group]) > 0
}
