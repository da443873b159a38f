package cron

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/partition/cron/cronstate"
	"github.com/millrace-mq/millrace/protocol"
)

var errNoServer = &protocol.Error{Code: protocol.Throttled, Detail: "the schedule has an owner, and waits until the broker's server has started"}

// cronOwners is the cronstate.Owners of the broker's server, which knows the users. The scheduler starts before the
// server, so until then owned schedules wait. Otherwise each restart would fire the schedules of removed users.
type cronOwners struct {
	server atomic.Pointer[cronstate.Owners]
}

// SetOwners sets who applies the rights and quotas of the owners of recurring schedules.
func (c *Publisher) SetOwners(o cronstate.Owners) { c.owners.server.Store(&o) }

// Check returns why a schedule's owner may not publish to the topic, or nil. Before the server has started nothing is
// known against the owner, so it returns nil; Charge still keeps the schedule from firing.
func (c *cronOwners) Check(user, topic string) error {
	if o := c.server.Load(); o != nil {
		return (*o).Check(user, topic)
	}
	return nil
}

// Charge counts a schedule's message against its owner's quota, or returns why the owner may not publish it. Before the
// server has started, rights cannot be checked, so the schedule is told to wait.
func (c *cronOwners) Charge(user, topic string, bytes uint64) error {
	if o := c.server.Load(); o != nil {
		return (*o).Charge(user, topic, bytes)
	}
	return errNoServer
}

// Review checks the rights of the schedules' owners and the topic's schema again, because they may have changed, and
// updates the count of blocked schedules. It works through the schedules in pages, and releases the partition's lock
// between them.
func (s *Service) Review() {
	for after, more := "", true; more; more = after != "" {
		st := s.host.Lock()
		var unvalidated []cronstate.Value
		st.Cron().noteSchema()
		after, unvalidated = st.Cron().Table.Review(after)
		st.Cron().Changed(st.Now())
		st.Unlock()
		s.validate(unvalidated)
	}
}
