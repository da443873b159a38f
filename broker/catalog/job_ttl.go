package catalog

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// JobTTL returns for how long a queue of the topic delivers a message, or 0 for no limit. That is the topic's ttl. The
// queue of SQS clients also stops at the retention, which is their MessageRetentionPeriod, even if the topic keeps the
// message for another queue.
func (s *Settings) JobTTL(queue *protocol.SubscriptionSpec) time.Duration {
	ttl := s.TTL
	if s.ttlIsSQSPeriod() {
		ttl = 0
	}
	if s.ExpiresAtRetention(queue) && (ttl == 0 || s.Retention < ttl) {
		return s.Retention
	}
	return ttl
}

// ExpiresAtRetention reports whether the topic's retention is a time to live for a queue.
func (s *Settings) ExpiresAtRetention(queue *protocol.SubscriptionSpec) bool {
	if queue.Name != jobwire.SQSSubscription || settingrules.Retains("", queue) {
		return false
	}
	return s.Retention > 0 && s.Cleanup&protocol.CleanupDelete != 0 && s.Policy != protocol.RetainInterest
}

// ttlIsSQSPeriod reports whether an SQS gateway of release 0.10.0 or earlier has created the topic. It stored
// MessageRetentionPeriod as the ttl too, which was never meant for the topic's other queues.
func (s *Settings) ttlIsSQSPeriod() bool {
	return s.MaxMessageBytes == jobwire.SQSMaxMessageBytes && s.TTL == s.Retention
}

// KeepTTLIgnored returns changes, with ttl=0 added if they would otherwise put an ignored ttl in force. That would end the
// older jobs of all queues without a question.
func (s *Settings) KeepTTLIgnored(changes protocol.TopicSettings) protocol.TopicSettings {
	_, namesTTL := changes.Get(protocol.SettingTTL)
	_, namesRetention := changes.Get(protocol.SettingRetention)
	_, namesSize := changes.Get(protocol.SettingMaxMessageBytes)
	mayRevive := s.ttlIsSQSPeriod() && (namesRetention || namesSize)
	if !mayRevive || namesTTL {
		return changes
	}
	return append(slices.Clip(changes), protocol.Setting{ID: protocol.SettingTTL, Value: 0})
}
