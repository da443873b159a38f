package service

import (
	"fmt"
	"sync"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// StartCron lets the recurring schedules that have an owner fire: with authOn under their owners' rights and quotas,
// and otherwise without limits.
func (s *Service) StartCron(authOn bool) {
	s.Broker.Runtime().Cron.SetOwners(&cronOwners{service: s, authOn: authOn})
}

// scheduleOwner returns the owner of a schedule that this call sets. A client of the admin socket is no stored user, so
// its schedules have none, like those that are set with auth = off.
func (c *call) scheduleOwner() string {
	if c.gate != nil && c.gate.Identity().IsLocalAdmin() {
		return ""
	}
	return c.user()
}

// cronOwners implements cron.Owners.
type cronOwners struct {
	// immutable
	service *Service
	authOn  bool

	mu    sync.Mutex
	table *auth.Table           // guarded by mu
	views map[string]*auth.View // guarded by mu; of users in table
}

// view returns the rights of a schedule's owner, or nil if there is no such user. They are needed for every occurrence,
// so they are cached until the table of users and rules changes.
func (c *cronOwners) view(user string) *auth.View {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t := c.service.Guard.Table(); t != c.table {
		c.table, c.views = t, make(map[string]*auth.View)
	}
	if c.views[user] == nil && c.table.User(user) != nil {
		c.views[user] = c.table.View(user).FromAnyHost() // the address was checked when the schedule was set
	}
	return c.views[user]
}

// writer returns the user if it may write to the topic. With auth = off it returns neither a user nor an error.
func (c *cronOwners) writer(user, topic string) (*auth.User, error) {
	const hint = "set the schedule again as another user, or delete it"
	if !c.authOn {
		return nil, nil
	}
	switch v := c.view(user); {
	case v == nil:
		return nil, &protocol.Error{Code: protocol.UnknownUser, Detail: fmt.Sprintf("the schedule's owner, user %s, does not exist", user), Hint: hint}
	case !v.Allows(access.ResourceTopic, topic, protocol.RightWrite):
		return nil, &protocol.Error{Code: protocol.Denied, Detail: fmt.Sprintf("the schedule's owner, user %s, may not write to topic %s", user, topic), Hint: "grant the right, " + hint}
	default:
		return v.User, nil
	}
}

func (c *cronOwners) Check(user, topic string) error {
	_, err := c.writer(user, topic)
	return err
}

// Charge counts an occurrence against the publish quota of the user who owns its schedule.
func (c *cronOwners) Charge(user, topic string, bytes uint64) error {
	u, err := c.writer(user, topic)
	if u == nil {
		return err
	}
	return c.service.Guard.PublishOccurrence(u, c.service.Broker.Now(), bytes)
}
