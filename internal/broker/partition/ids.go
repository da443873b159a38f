package partition

import "time"

// expireIDs forgets all IDs whose window has passed.
func (p *Core) expireIDs() {
	for more := true; more; {
		st := p.lockState()
		more = st.ids.ExpireSome()
		st.Unlock()
	}
}

// RememberedIDs is the number of message IDs that the partition holds.
func (p *Core) RememberedIDs() int { return int(p.idCount.Load()) }

// CheckRerouting is ids.Window.CheckRerouting.
func (p *Core) CheckRerouting(window time.Duration) error {
	st := p.lockState()
	defer st.Unlock()
	return st.ids.CheckRerouting(window)
}
