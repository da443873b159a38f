package service

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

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
