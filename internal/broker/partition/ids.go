package partition

import (
	"time"

	"github.com/millrace-mq/millrace/storage"
)

// expireIDs forgets all IDs whose window has passed. state.mu is not held.
func (p *Partition) expireIDs() {
	for more := true; more; {
		p.lockState()
		more = p.state.ids.ExpireSome()
		p.unlockState()
	}
}

// openStateForIDs is openState for callers that look IDs up. When it returns, the table has no expired ID.
func (p *Partition) openStateForIDs(log *storage.Log) (*state, error) {
	for {
		st, err := p.openState(log)
		if err != nil || !p.state.ids.ExpireSome() {
			return st, err
		}
		p.unlockState()
	}
}

// RememberedIDs is the number of message IDs that the partition holds.
func (p *Partition) RememberedIDs() int { return int(p.idCount.Load()) }

// CheckRerouting is ids.Window.CheckRerouting.
func (p *Partition) CheckRerouting(window time.Duration) error {
	st := p.lockState()
	defer p.unlockState()
	return st.ids.CheckRerouting(window)
}
