package service

import (
	"github.com/millrace-mq/millrace/internal/message/labels"
	"github.com/millrace-mq/millrace/protocol"
)

// RemovingSettings names the settings by which a request makes a topic keep fewer messages, such as a shorter
// retention. Call it before the request is executed, and pass the result to Audit.
func (s Session) RemovingSettings(r Request) []string {
	if s.Guard == nil || !altersTopic(r.Opcode) {
		return nil
	}
	var m labels.Definition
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
	return removingSettings(before, m.Settings)
}

func altersTopic(op protocol.Opcode) bool {
	return op == protocol.OpTopicAlter || op == protocol.OpTopicRedefine
}

// removingSettings names those of the changes after which a topic removes messages that it would have kept.
func removingSettings(before, changes protocol.TopicSettings) []string {
	cleanup, changed := changes.Get(protocol.SettingCleanup)
	if !changed {
		cleanup = valueOrDefault(before, protocol.SettingCleanup)
	}
	var names []string
	for _, change := range changes {
		spec := change.ID.Spec()
		if spec != nil && removesMore(change, valueOrDefault(before, change.ID), protocol.Cleanup(cleanup)) {
			names = append(names, spec.Name)
		}
	}
	return names
}

func valueOrDefault(settings protocol.TopicSettings, id protocol.SettingID) uint64 {
	if value, ok := settings.Get(id); ok {
		return value
	}
	return id.Spec().Default
}

// removesMore reports whether changing a setting from the value old makes a topic with that cleanup keep less.
func removesMore(change protocol.Setting, old uint64, cleanup protocol.Cleanup) bool {
	deletes := cleanup&protocol.CleanupDelete != 0
	compacts := cleanup&protocol.CleanupCompact != 0
	lowersLimit := change.Value != 0 && (old == 0 || change.Value < old) // 0 means no limit

	switch change.ID {
	case protocol.SettingRetention, protocol.SettingRetentionBytes:
		return deletes && lowersLimit
	case protocol.SettingTTL, protocol.SettingArchiveRetention, protocol.SettingArchiveBytes:
		return lowersLimit
	case protocol.SettingDeleteRetention, protocol.SettingMinCompactionLag:
		return compacts && change.Value < old
	case protocol.SettingCleanup:
		return change.Value&^old != 0 // it adds delete or compact
	case protocol.SettingRetentionPolicy:
		return deletes && old == uint64(protocol.RetainInterest) && change.Value != old
	case protocol.SettingArchive:
		return old != 0 && change.Value == 0
	}
	return false
}
