package service

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/server/gate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/operation"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Audit writes the audit record of a successful request that changed or destroyed something. It skips requests that had
// no effect, and writes separate records for a queue's filter and for each rule of a RULE_CHANGE. A request that could
// have removed messages, but did not, is recorded only as a change. removing is what RemovingSettings returned. peer
// returns the client's address, and is called only if a record is written.
func (s Session) Audit(r Request, reply Reply, removing []string, peer func() string) {
	if s.Guard != nil && wasOutdated(r, reply) {
		return
	}
	if r.Opcode == protocol.OpSubscriptionCreate {
		s.auditFilter(r, removing, peer)
	}
	kind, audited := gate.Audited(r.Opcode, r.Flags, changesProcess(r.Opcode, r.Args))
	if !audited || s.Guard == nil || hadNoEffect(r, reply) {
		return
	}
	if r.Opcode == protocol.OpRuleChange {
		s.auditRules(r.Args, peer())
		return
	}
	event := guard.Event{Kind: kind, User: s.user(), Peer: peer(), What: action(r), On: auditedSubject(r.Opcode, gate.Subject(r.Opcode, r.Key, r.Args))}
	if removesSchedule(r) {
		event.Kind = guard.AuditDestroyed
	}
	if len(removing) > 0 {
		event.Why = "removes messages by " + strings.Join(removing, ", ")
	} else if removedNothing(r, reply) {
		event.Kind = guard.AuditChanged
	}
	s.Guard.Audit(event)
}

// auditFilter records a request that creates a queue with a filter, or sets or removes one. Workers send theirs with
// protocol.SubscriptionIfMissing whenever they start, which is left out.
func (s Session) auditFilter(r Request, removing []string, peer func() string) {
	var spec protocol.SubscriptionSpec
	if s.Guard == nil || r.Flags == protocol.SubscriptionIfMissing || spec.Decode(r.Args) != nil {
		return
	}
	if r.Flags&protocol.SubscriptionComplete != 0 { // it removes a filter that it does not name
		spec.Match = cmp.Or(spec.Match, protocol.NoFilter)
	}
	if spec.Match == "" {
		return
	}
	on := fmt.Sprintf("%s %s %s", r.Key, spec.Name, spec.Match)
	event := guard.Event{Kind: guard.AuditChanged, User: s.user(), Peer: peer(), What: "SUBSCRIPTION_FILTER", On: Printable(on)}
	if len(removing) > 0 {
		event.Kind, event.Why = guard.AuditDestroyed, "removes messages by "+strings.Join(removing, ", ")
	}
	s.Guard.Audit(event)
}

// removedNothing reports whether a request that can make data unavailable has left all of it in place. It does not
// consider what new settings will remove.
func removedNothing(r Request, reply Reply) bool {
	switch r.Opcode {
	case protocol.OpTopicAlter, protocol.OpTopicRedefine, protocol.OpSeek, protocol.OpMessageDead, protocol.OpSubscriptionRewind, protocol.OpRewindWithdraw:
		return true
	case protocol.OpTopicTrim, protocol.OpSubscriptionPurge, protocol.OpBacklogFilter:
		var m protocol.CleanupReply
		return m.Decode(reply.AppendTo(nil)) == nil && !slices.ContainsFunc(m.Items, mayHaveRemoved)
	}
	return false
}

// mayHaveRemoved reports whether a partition removed messages, or did not say.
func mayHaveRemoved(it protocol.CleanupItem) bool {
	return it.Records > 0 || it.Status == protocol.UnknownOutcome || it.Status == protocol.Timeout
}

// AuditLetters records the dead letters that a batch of settlements has removed. Redrives and drops have no request of
// their own: both ack the letter, and a redrive says so in its reason. refused is in the order of the items.
func (s Session) AuditLetters(topic string, number uint32, items []protocol.SettleItem, refused []protocol.SettleRefusal, peer string) {
	type tally struct {
		kind           guard.AuditKind
		what           string
		n, first, last uint64
	}
	dropped := &tally{kind: guard.AuditDestroyed, what: "DEAD_LETTER_DROP"}
	redriven := &tally{kind: guard.AuditChanged, what: "DEAD_LETTER_REDRIVE"}
	for i, it := range items {
		if len(refused) > 0 && int(refused[0].Item) == i {
			refused = refused[1:]
			continue
		}
		if it.Verb != protocol.SettleAck && it.Verb != protocol.SettleDead {
			continue
		}
		t := dropped
		if strings.HasPrefix(it.Reason, jobwire.ReasonRedriven) {
			t = redriven
		}
		if t.n == 0 || it.Base < t.first {
			t.first = it.Base
		}
		t.last = max(t.last, it.Base+uint64(it.Records)-1)
		t.n += uint64(it.Records)
	}
	for _, t := range []*tally{dropped, redriven} {
		if t.n > 0 && s.Guard != nil {
			on := fmt.Sprintf("%s %d of partition %d within %d..%d", topic, t.n, number, t.first, t.last)
			s.Guard.Audit(guard.Event{Kind: t.kind, User: s.user(), Peer: peer, What: t.what, On: Printable(on)})
		}
	}
}

// AuditTransaction writes the audit records for the dead letters that a committed transaction has acked, as an atomic
// redrive does. It ignores transactions on other queues and topics. Whether the letters were redriven or dropped
// follows from the messages that the transaction publishes. Any goroutine may call it.
func (s Session) AuditTransaction(topic string, m *txn.Request, peer func() string) {
	if m.Input.Name != settingrules.DeadLetterQueue && m.Input.Name != jobwire.SQSSubscription {
		return
	}
	t, err := s.Broker.Topic(topic)
	if err != nil {
		return
	}
	if _, _, err := t.SubscriptionLabels(settingrules.DeadLetterQueue); err == nil { // it is a dead-letter topic
		acks := slices.Clone(m.Input.Acks)
		if m.Input.Name == settingrules.DeadLetterQueue {
			reason := txn.RedriveReason(acks, m.Outputs)
			for i := range acks {
				acks[i].Reason = reason
			}
		}
		s.AuditLetters(topic, m.Partition, acks, nil, peer())
	}
}

// hadNoEffect reports whether a request that was answered with OK was a preview, or its reply reports a failure.
// A repeatable request that found its change already made is still audited: an earlier attempt may have made it.
func hadNoEffect(r Request, reply Reply) bool {
	// decode reads the reply from its encoding, because a reply from another node exists only in that form.
	decode := func(m interface{ Decode([]byte) error }) bool {
		return m.Decode(reply.AppendTo(nil)) == nil
	}
	switch {
	case r.Opcode == protocol.OpSeek:
		var m protocol.Seek
		return m.Decode(r.Args) == nil && m.Flags&protocol.SeekPreview != 0
	case r.Opcode == protocol.OpGroupDelete, r.Opcode == protocol.OpOffsetDelete:
		var m protocol.GroupDeleted
		return decode(&m) && m.Partitions == 0
	case r.Opcode == protocol.OpScheduleCancel, r.Opcode == protocol.OpScheduleCancelJob:
		var m protocol.ScheduleReply
		return decode(&m) && !m.Done
	case r.Opcode == protocol.OpScheduleCancelMany:
		var m protocol.ScheduleTicketsReply
		return decode(&m) && len(m.Indexes) == 0
	case r.Opcode == protocol.OpMessageRetry, r.Opcode == protocol.OpMessageDead, r.Opcode == protocol.OpMessagePurge, r.Opcode == protocol.OpMessageCancel:
		var m jobwire.Report
		return decode(&m) && !slices.ContainsFunc(m.Items, func(it jobwire.Item) bool { return it.Done })
	case r.Opcode == protocol.OpConfig:
		var m adminwire.ConfigReply
		return decode(&m) && len(m.Problems) > 0
	case operation.Of(r.Opcode).Route == operation.EachPartition:
		var m protocol.CleanupReply
		return decode(&m) && !slices.ContainsFunc(m.Items, func(it protocol.CleanupItem) bool {
			return it.Status == protocol.OK || mayHaveRemoved(it)
		})
	}
	return false
}

// action returns the name under which a request is audited. That is usually its opcode. A request whose arguments make
// it do the opposite, such as a CRON_PAUSE that resumes, gets a name that says so, and the variants of one operation
// share a name.
func action(r Request) string {
	var pause cronwire.Pause
	var token access.TokenPut
	var keys access.ScramPut
	switch {
	case removesSchedule(r):
		return protocol.OpCronDelete.String()
	case r.Opcode == protocol.OpCronDeclare:
		return protocol.OpCronPut.String()
	case r.Opcode == protocol.OpScheduleCancelMany:
		return protocol.OpScheduleCancel.String()
	case r.Opcode == protocol.OpUserDefine: // clients choose between the two by the broker's release
		return protocol.OpUserPut.String()
	case r.Opcode == protocol.OpScramPut && keys.Decode(r.Args) == nil && keys.Salt == "":
		return "SCRAM_DELETE"
	case r.Opcode == protocol.OpCronPause && pause.Decode(r.Args) == nil && !pause.Paused:
		return "CRON_RESUME"
	case r.Opcode == protocol.OpTokenPut && token.Decode(r.Args) == nil && token.Hash == "":
		return "TOKEN_REVOKE"
	}
	return r.Opcode.String()
}
