package auth

// Len is how many addresses are known.
func (t *Throttle) Len() int { return len(t.by) }
