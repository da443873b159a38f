package partition

import "time"

// expireIDs forgets the message IDs that are too old to count as duplicates any more. There may be many, so it releases
// the state's lock between steps.
func (p *Core) expireIDs() {
	for more := true; more; {
		st := p.lockState()
		more = st.ids.ExpireSome()
		st.Unlock()
	}
}

// RememberedIDs is the number of message IDs that the partition holds.
func (p *Core) RememberedIDs() int { return int(p.sharedIDs.Size.Load()) }

// CheckRerouting checks, before a change that sends message IDs to other partitions, that no remembered ID would be
// missed as a duplicate. It locks the state for ids.Window.CheckRerouting, which has the rule.
func (p *Core) CheckRerouting(window time.Duration) error {
	st := p.lockState()
	defer st.Unlock()
	return st.ids.CheckRerouting(window)
}
