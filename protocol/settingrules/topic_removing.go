package settingrules

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settings"
)

// Removing names those of the changes after which a topic removes messages that it would have kept.
func Removing(before, changes protocol.TopicSettings) []string {
	cleanup := cleanupAfter(before, changes)
	var names []string
	for _, change := range changes {
		spec := change.ID.Spec()
		if spec != nil && removesMore(change, valueOrDefault(before, change.ID), cleanup) {
			names = append(names, spec.Name)
		}
	}
	return names
}

func valueOrDefault(list protocol.TopicSettings, id protocol.SettingID) uint64 {
	if value, ok := list.Get(id); ok {
		return value
	}
	return id.Spec().Default
}

// Risky reports whether changing a setting of a topic or queue from the value old can do harm. A topic's cleanup
// decides whether some of its settings matter.
func Risky(change protocol.Setting, old uint64, cleanup protocol.Cleanup) bool {
	risk := settings.Of(change.ID).Risk
	matters := uint64(cleanup)&risk.Cleanup == risk.Cleanup
	return matters && risk.Threatens(old, change.Value)
}

// removesMore reports whether changing a setting from the value old makes a topic with that cleanup keep less.
func removesMore(change protocol.Setting, old uint64, cleanup protocol.Cleanup) bool {
	return settings.Of(change.ID).Risk.Harm == settings.Removes && Risky(change, old, cleanup)
}

// Stricter says which of a topic's rules remove existing messages after a change.
type Stricter struct {
	Retention  bool // the limits of the log
	Archive    bool // the limits of the archive
	Compaction bool // the topic becomes compacted
	TTL        bool // queues deliver messages for a shorter time
}

// StricterAfter reports which of a topic's ways to remove data would remove more after the changes: retention, the
// archive's retention, compaction or the time to live.
func StricterAfter(before, changes protocol.TopicSettings) (s Stricter) {
	had := protocol.Cleanup(valueOrDefault(before, protocol.SettingCleanup))
	cleanup := cleanupAfter(before, changes)
	for _, change := range changes {
		if change.ID.Spec() == nil || !removesMore(change, valueOrDefault(before, change.ID), cleanup) {
			continue
		}
		switch change.ID {
		case protocol.SettingRetention, protocol.SettingRetentionBytes, protocol.SettingRetentionPolicy:
			s.Retention = true
		case protocol.SettingArchiveRetention, protocol.SettingArchiveBytes:
			s.Archive = true
		case protocol.SettingTTL:
			s.TTL = true
		}
	}
	gained := cleanup &^ had
	s.Retention = s.Retention || gained&protocol.CleanupDelete != 0
	s.Compaction = gained&protocol.CleanupCompact != 0
	return s
}

func cleanupAfter(before, changes protocol.TopicSettings) protocol.Cleanup {
	if cleanup, changed := changes.Get(protocol.SettingCleanup); changed {
		return protocol.Cleanup(cleanup)
	}
	return protocol.Cleanup(valueOrDefault(before, protocol.SettingCleanup))
}
