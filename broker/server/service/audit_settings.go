package service

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// RemovingSettings names the settings by which a request makes a topic keep fewer messages, such as a shorter
// retention, so that Audit can record the request as destructive. It compares with the present settings, so it must be
// called before the request is executed.
func (s Session) RemovingSettings(r Request) []string {
	if s.Guard != nil && s.filtersBacklog(r) {
		return []string{"match"}
	}
	if s.Guard == nil || !altersTopic(r.Opcode) {
		return nil
	}
	var m settingrules.TopicDefinition
	decode := m.Decode
	if r.Opcode == protocol.OpTopicAlter {
		decode = m.Settings.Decode
	}
	if decode(r.Args) != nil {
		return nil // the request will fail
	}
	var before protocol.TopicSettings // the defaults, if this node does not know the topic yet
	if t, err := s.Broker.Topic(string(r.Key)); err == nil {
		before = t.Settings().List()
	}
	return settingrules.Removing(before, m.Settings)
}

func altersTopic(op protocol.Opcode) bool {
	return op == protocol.OpTopicAlter || op == protocol.OpTopicRedefine
}

// filtersBacklog reports whether a request gives a queue a filter that discards the waiting jobs that do not match.
func (s Session) filtersBacklog(r Request) bool {
	altersQueue := r.Opcode == protocol.OpSubscriptionCreate && r.Flags&protocol.SubscriptionAlter != 0
	if !altersQueue || r.Flags&protocol.SubscriptionDiscard == 0 {
		return false
	}
	var spec protocol.SubscriptionSpec
	t, err := s.Broker.Topic(string(r.Key))
	return err == nil && spec.Decode(r.Args) == nil && t.NarrowsFilter(&spec) && s.mayRemoveJobs(spec.Name)
}

// wasOutdated reports whether a request that declares a revision of a topic, queue or schedule was ignored, because a
// newer revision is in force. Such a request succeeds without changing anything, so it is not audited. Only the
// revision in the reply shows this.
func wasOutdated(r Request, reply Reply) bool {
	// decode reads the reply from its encoding, because a reply from another node exists only in that form.
	decode := func(request, answer interface{ Decode([]byte) error }) bool {
		return request.Decode(r.Args) == nil && answer.Decode(reply.AppendTo(nil)) == nil
	}
	switch r.Opcode {
	case protocol.OpTopicAlter:
		var changes protocol.TopicSettings
		var info protocol.TopicInfo
		return decode(&changes, &info) && settingrules.CompareTopicRevision(changes, info.Settings).Outdated()
	case protocol.OpSubscriptionCreate:
		var spec protocol.SubscriptionSpec
		var info protocol.SubscriptionInfo
		return decode(&spec, &info) && settingrules.CompareQueueRevision(spec.Settings, info.Spec.Settings).Outdated()
	case protocol.OpCronDeclare:
		var m cronwire.Declaration
		var done cronwire.DeclareReply
		return decode(&m, &done) && settingrules.RevisionComparison{Declared: m.Revision, InForce: done.Revision}.Outdated()
	}
	return false
}

func removesSchedule(r Request) bool {
	var m cronwire.Declaration
	return r.Opcode == protocol.OpCronDeclare && m.Decode(r.Args) == nil && m.Remove
}
