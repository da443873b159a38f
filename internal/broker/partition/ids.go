package partition

import "time"

// expireIDs forgets all IDs whose window has passed.
func (p *Partition) expireIDs() {
	for more := true; more; {
		st := p.lockState()
		more = st.ids.ExpireSome()
		st.Unlock()
	}
}

// RememberedIDs is the number of message IDs that the partition holds.
func (p *Partition) RememberedIDs() int { return int(p.idCount.Load()) }

// CheckRerouting is ids.Window.CheckRerouting.
func (p *Partition) CheckRerouting(window time.Duration) error {
	st := p.lockState()
	defer st.Unlock()
	return st.ids.CheckRerouting(window)
}
