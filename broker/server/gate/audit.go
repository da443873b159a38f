package gate

import (
	"fmt"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/operation"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Audited returns whether a successful request is audited, and as which kind. operates means that it changed how the
// broker runs. The caller records a destructive request as AuditChanged if it turns out to have removed nothing.
func Audited(op protocol.Opcode, flags uint16, operates bool) (kind guard.AuditKind, audited bool) {
	audit := operation.Of(op).Audit
	if audit == operation.Changes || operates {
		return guard.AuditChanged, true
	}
	hasPreview := op == protocol.OpTopicTrim || op == protocol.OpSubscriptionRewind || op == protocol.OpRewindWithdraw || op == protocol.OpBacklogFilter
	preview := hasPreview && flags&protocol.CleanupPreview != 0
	return guard.AuditDestroyed, audit == operation.Destroys && !preview
}

// Subject returns a request's target for the audit log, from its key or its arguments.
func Subject(op protocol.Opcode, key, args []byte) string {
	switch op {
	case protocol.OpScramPut:
		var m access.ScramPut
		if m.Decode(args) == nil {
			return string(key) + " " + m.Mechanism
		}
	case protocol.OpClusterChange:
		var m adminwire.Change
		if m.Decode(args) == nil {
			return changeText(string(key), &m)
		}
	case protocol.OpMessageRetry, protocol.OpMessageDead, protocol.OpMessagePurge, protocol.OpMessageCancel:
		var m jobwire.Selection
		if m.Decode(args) == nil {
			return fmt.Sprintf("%s %s %d of partition %d %d", key, m.Name, len(m.Offsets), m.Partition, m.Offsets)
		}
	case protocol.OpRestoreBegin:
		var m adminwire.RestoreBegin
		if m.Decode(args) == nil {
			return string(key) + " from " + m.Source
		}
	case protocol.OpTxnForce:
		var m txn.Force
		if m.Decode(args) == nil {
			return forceText(string(key), &m)
		}
	case protocol.OpTokenPut:
		var m access.TokenPut
		if m.Decode(args) == nil {
			return string(key) + " " + m.ID
		}
	}
	// For other audited requests, the operation table says whether the arguments begin with a name, such as a queue's.
	if row := operation.Of(op); row.Audit != operation.Unaudited && row.Named > operation.NoName && row.Named != operation.Custom {
		return string(key) + " " + nameIn(row, args)
	}
	return string(key)
}

// changeText describes a partition move, a node removal, or the cancellation of either.
func changeText(topic string, m *adminwire.Change) string {
	switch m.Action {
	case adminwire.Move:
		return fmt.Sprintf("%s move %d from %s to %s", topic, m.Partition, m.Node, m.To)
	case adminwire.CancelMove:
		return fmt.Sprintf("%s cancel move %d", topic, m.Partition)
	case adminwire.CancelRemove:
		return "cancel remove " + m.Node
	}
	return "remove " + m.Node
}
