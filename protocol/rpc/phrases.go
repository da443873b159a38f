package rpc

import (
	"errors"
	"regexp"

	"github.com/millrace-mq/millrace/protocol"
)

// Phrase identifies a refusal by its text. Some refusals share their code with others that need a different reaction,
// and released brokers send nothing else that tells them apart.
//
// These texts are therefore part of the protocol, and a compatibility gate freezes them. A new kind of refusal gets a
// code or a field of its own, and no Phrase.
type Phrase struct {
	code    protocol.Code
	pattern *regexp.Regexp
}

// The refusals that are recognized by their text.
var (
	// UnknownSetting: the broker's release lacks a setting. It captures the setting's owner and ID.
	UnknownSetting = phrase(protocol.BadRequest, `^unknown (topic|queue) setting (\d+)(?:;|$)`)
	// UnknownQueue captures the topic that lacks a queue.
	UnknownQueue = phrase(protocol.UnknownSubscription, `^topic (\S+) has no queue`)
	// QueueBackfilling: a new queue cannot answer yet.
	QueueBackfilling = phrase(protocol.Throttled, ` is new, and is still reading the topic's older messages`)
	// CallbackViolatesSchema: the broker refuses a batch because of its callback, and not one of its parts.
	CallbackViolatesSchema = phrase(protocol.SchemaViolation, `^the callback`)
	// CallbackHasNoDestination: the same, if no queue would take the callback.
	CallbackHasNoDestination = phrase(protocol.NoDestination, `^the callback`)
	// MemberRejoined: a later GROUP_JOIN with the same member ID has replaced a member.
	MemberRejoined = phrase(protocol.Exists, `joined on another connection(?:;|$)`)
	// OverMemoryBudget: the broker has no memory for more state.
	OverMemoryBudget = phrase(protocol.Quota, `limits\.state_bytes`)
	// DeadLettersMustWait: a dead-letter topic takes no more from a restricted queue.
	DeadLettersMustWait = phrase(protocol.Quota, `the dead letters of the restricted queue`)
	// NotInCluster: the request is for a cluster, but the broker is standalone.
	NotInCluster = phrase(protocol.Unsupported, `^this broker is not a member of a cluster`)
	// BackupReleased: a node has given up the files that it held for a backup or a restore.
	BackupReleased = phrase(protocol.BadRequest, `^the node no longer holds the files of this backup`)
)

func phrase(code protocol.Code, pattern string) Phrase {
	return Phrase{code, regexp.MustCompile(pattern)}
}

// Matches reports whether err is this refusal.
func (p Phrase) Matches(err error) bool { return p.Submatches(err) != nil }

// Submatches returns the matching text and then the captured parts, or nil if err is not this refusal.
func (p Phrase) Submatches(err error) []string {
	if !errors.Is(err, p.code) {
		return nil
	}
	return p.pattern.FindStringSubmatch(protocol.AsError(err).Text())
}
