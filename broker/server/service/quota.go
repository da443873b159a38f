package service

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// The access table records which topics count against a user's quota. A cluster may repeat a change of the table, so a
// topic is not created inside one. The creation first stores a reservation, which counts like the topic, and
// afterwards replaces it with the topic's name. A reservation is recorded as "topic time nonce".

// reservationLife is how long a reservation counts if its topic does not exist. It outlasts any creation.
const reservationLife = time.Minute

// obtainWithinQuota returns a topic, and creates it if auto_create matches its name. A new topic counts against the
// user's quota of topics. The broker's own topic for group configs is refused.
func (s Session) obtainWithinQuota(name string) (*broker.Topic, error) {
	if err := kafkawire.RefuseConfigTopic(name); err != nil {
		return nil, err
	}
	if !s.Broker.AutoCreates(name) { // so that a client that waits for the topic does not rewrite the table
		return s.Broker.Obtain(name)
	}
	return s.createWithinQuota(name, s.Broker.Obtain)
}

// createWithinQuota calls create, and counts the new topic against the user's quota of topics, if there is one. It
// first stores a reservation in the access table, so that concurrent creations cannot exceed the quota, and afterwards
// replaces that with the topic's name. If the outcome of create is unknown, the reservation stays, since the topic may
// exist.
func (s Session) createWithinQuota(name string, create func(string) (*broker.Topic, error)) (*broker.Topic, error) {
	if s.gate == nil || s.gate.View().User.Quotas.Topics == 0 {
		return create(name)
	}
	if _, err := s.Broker.Topic(name); err == nil { // the topic exists, so nothing is added to the quota
		return create(name)
	} else if !errors.Is(err, code.ErrUnknownTopic) {
		return nil, err
	}
	user := s.gate.View().User
	reservation := fmt.Sprintf("%s %d %x", name, s.Broker.Now(), rand.Uint64())
	err := s.Guard.Change(func(table *auth.Table) (*auth.Table, error) {
		if err := s.checkTopicQuota(name, table, 0); err != nil {
			return nil, err
		}
		return table.NoteTopic(reservation, user.Name, s.counts), nil
	})
	if err != nil {
		return nil, err
	}
	t, err := create(name)
	if errors.Is(err, protocol.UnknownOutcome) {
		return nil, err
	}
	confirm := func(table *auth.Table) (*auth.Table, error) {
		if err == nil && table.Creator(name) == "" {
			table = table.NoteTopic(name, user.Name, s.counts)
		}
		return table.ForgetTopic(reservation), nil
	}
	_ = s.Guard.Change(confirm) // if that fails, the reservation goes on counting for the topic, or lapses
	return t, err
}

// checkTopicQuota checks that the user may have the named topic, after some others that are only planned.
func (s Session) checkTopicQuota(name string, table *auth.Table, planned int) error {
	user := s.gate.View().User
	if n, limit := s.topicsWith(name, table, user.Name)+planned, int(user.Quotas.Topics); limit > 0 && n > limit {
		return &protocol.Error{Code: protocol.Quota, Detail: "topics of user " + user.Name, Actual: uint64(n), Limit: uint64(limit), Setting: "topics of the user"}
	}
	return nil
}

// topicsWith returns how many topics a user has once the named one is created. A topic counts once, even if it has both
// a record and reservations in the table.
func (s *Service) topicsWith(name string, table *auth.Table, user string) int {
	topics := map[string]bool{name: true}
	table.Created(user, func(record string) bool {
		topic, _, _ := strings.Cut(record, " ")
		if s.counts(record) {
			topics[topic] = true
		}
		return false
	})
	return len(topics)
}

// counts reports whether an entry in a user's list of created topics still counts against the quota. A recent
// reservation does. Any other entry counts unless its topic is known not to exist.
func (s *Service) counts(record string) bool {
	topic, rest, _ := strings.Cut(record, " ")
	stamp, _, _ := strings.Cut(rest, " ")
	if at, err := strconv.ParseInt(stamp, 10, 64); err == nil && time.Duration(s.Broker.Now()-at).Abs() < reservationLife {
		return true
	}
	_, err := s.Broker.Topic(topic)
	return !errors.Is(err, code.ErrUnknownTopic)
}

// obtain makes sure that the request's topic exists, and creates it if auto_create allows that. It creates the topic
// through define, which passes on the request's attempt, so that an attempt which the client has since repeated creates
// nothing.
func (c *call) obtain() error {
	_, err := c.Broker.Topic(c.key)
	if errors.Is(err, code.ErrUnknownTopic) && c.Broker.AutoCreates(c.key) {
		_, err = c.define(new(settingrules.TopicDefinition))
		if !errors.Is(err, code.ErrTopicExists) { // otherwise another request has just created it
			return err
		}
	}
	_, err = c.obtainWithinQuota(c.key)
	return err
}
