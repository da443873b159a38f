package service

import (
	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// user returns the name of the session's user. It is empty with auth = off. A session from Service.Authorized has no
// gate, and carries only the name.
func (s Session) user() string {
	if s.gate == nil {
		return s.name
	}
	return s.gate.User()
}

// may reports whether the user has a right.
func (s Session) may(right protocol.Right, on access.Resource, name string) bool {
	return s.gate == nil || s.gate.View().Allows(on, name, right)
}

// denied reports whether a deny rule removes a right on a topic. It applies to requests about another resource that
// would show or change part of the topic and otherwise need no right on it.
func (s Session) denied(right protocol.Right, topic string) bool {
	return s.gate != nil && s.gate.View().Denies(topic, right)
}

// visible returns a filter for the names that the user may describe; nil means all.
func (s Session) visible(on access.Resource) func(name string) bool {
	if s.gate == nil {
		return nil
	}
	return func(name string) bool { return s.may(protocol.RightDescribe, on, name) }
}

// Obtain returns a topic for OPEN, and creates it if the user's rights and the broker's policy allow that.
func (s Session) Obtain(name string) (*broker.Topic, error) {
	if err := kafkawire.RefuseConfigTopic(name); err != nil {
		return nil, err
	}
	t, err := s.Broker.Topic(name)
	if err == nil || code.Of(err).Code != protocol.UnknownTopic {
		return t, err
	}
	if !s.may(protocol.RightCreate, access.ResourceTopic, name) {
		return nil, s.gate.Denied(protocol.OpOpen.String(), protocol.RightCreate, access.ResourceTopic, name)
	}
	return s.obtainWithinQuota(name)
}

// rights returns all that the user may do with a resource, including Kafka's operations.
func (s Session) rights(on access.Resource, name string) access.Rights {
	if s.gate == nil {
		return access.AllRights
	}
	return s.gate.View().Rights(on, name) | s.gate.View().Operations(on, name)
}
