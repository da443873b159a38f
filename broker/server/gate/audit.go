package gate

import (
	"github.com/millrace-mq/millrace/broker/guard"
	"github.com/millrace-mq/millrace/internal/protocol/operation"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// Audited returns whether a successful request is audited, and as which kind. operates means that it changed how the
// broker runs.
func Audited(op protocol.Opcode, flags uint16, operates bool) (kind guard.AuditKind, audited bool) {
	audit := operation.Of(op).Audit
	if audit == operation.Changes || operates {
		return guard.AuditChanged, true
	}
	preview := op == protocol.OpTopicTrim && flags&protocol.CleanupPreview != 0
	return guard.AuditDestroyed, audit == operation.Destroys && !preview
}

// Subject returns a request's target for the audit log, from its key or its arguments.
func Subject(op protocol.Opcode, key, args []byte) string {
	switch op {
	case protocol.OpACLPut, protocol.OpACLDelete:
		var m access.Rule
		if m.Decode(args) == nil {
			return m.String()
		}
	case protocol.OpSubscriptionPause, protocol.OpSubscriptionResume:
		var m protocol.SubscriptionName
		if m.Decode(args) == nil {
			return string(key) + " " + m.Name
		}
	case protocol.OpCronPut, protocol.OpCronPause, protocol.OpCronDelete: // their arguments begin with the schedule's name
		f := protocol.FieldsOf(args)
		return string(key) + " " + f.Str()
	case protocol.OpTokenPut:
		var m access.TokenPut
		if m.Decode(args) == nil {
			return string(key) + " " + m.ID
		}
	}
	return string(key)
}
