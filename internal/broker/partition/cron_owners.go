package partition

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker/cron"
	"github.com/millrace-mq/millrace/protocol"
)

var errNoServer = &protocol.Error{Code: protocol.Throttled, Detail: "the schedule has an owner, and waits until the broker's server has started"}

// cronOwners is the cron.Owners of the broker's server, which knows the users. The scheduler starts before the server,
// so until then owned schedules wait. Otherwise each restart would fire those of removed users.
type cronOwners struct{ server atomic.Pointer[cron.Owners] }

// SetCronOwners sets who applies the rights and quotas of the owners of recurring schedules.
func (rt *Runtime) SetCronOwners(o cron.Owners) { rt.cron.owners.server.Store(&o) }

func (c *cronOwners) Check(user, topic string) error {
	if o := c.server.Load(); o != nil {
		return (*o).Check(user, topic)
	}
	return nil
}

func (c *cronOwners) Charge(user, topic string, bytes uint64) error {
	if o := c.server.Load(); o != nil {
		return (*o).Charge(user, topic, bytes)
	}
	return errNoServer
}

// reviewCron updates the gauge of blocked schedules, because their owners' rights may have changed.
func (p *Partition) reviewCron() {
	for after, more := "", true; more; more = after != "" {
		st := p.lockState()
		after = st.cron.table.Review(after)
		st.cron.changed(st.now)
		p.unlockState()
	}
}
