package settingrules

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settings"
)

// This file has the rules about topic settings that the broker and its clients share.

// TopicDiffers compares a requested setting with the settings that a broker lists for the topic. It returns the topic's
// value, and whether the request asks for another. Brokers omit some settings while they have their defaults, so the
// default is compared then. If a setting that is always listed is missing, it does not apply to that broker, and never
// differs.
func TopicDiffers(listed protocol.TopicSettings, asked protocol.Setting) (value uint64, differs bool) {
	value, ok := listed.Get(asked.ID)
	row := settings.Of(asked.ID)
	switch {
	case row == nil: // copied from a newer broker; it may be a part of a text
		return value, !slices.Contains(listed, asked)
	case !ok && row.Always:
		return 0, false
	case !ok:
		value = row.Default
	}
	return value, value != asked.Value
}

// KeyHashNames are the values of key_hash, from 0 on.
var KeyHashNames = settings.Of(protocol.SettingKeyHash).Words

// KnownTopicSettings returns the settings that this version knows. A client checks only those, and leaves the others to the broker,
// which may be newer.
func KnownTopicSettings[List ~[]protocol.Setting](list List) List {
	return slices.DeleteFunc(slices.Clone(list), func(s protocol.Setting) bool { return settings.Of(s.ID) == nil })
}

// KeyHash returns the hash of a topic with the listed settings.
func KeyHash(listed protocol.TopicSettings) protocol.KeyHash {
	value, _ := listed.Get(protocol.SettingKeyHash)
	return protocol.KeyHash(value)
}

// CheckLags refuses compaction lags that contradict each other.
func CheckLags(list protocol.TopicSettings) error {
	least, _ := list.Get(protocol.SettingMinCompactionLag)
	most, _ := list.Get(protocol.SettingMaxCompactionLag)
	if most == 0 || least <= most {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Detail: "min_compaction_lag (ms) must not be more than max_compaction_lag",
		Actual: least, Limit: most, Setting: "min_compaction_lag"}
}

// A topic whose cleanup lacks delete has no limit on age or size. The broker stores such limits all the same, because
// Kafka's clients set them. The Go client, through which every other interface changes topics, refuses them.

// Applies reports whether a setting has an effect in a topic with that cleanup.
func Applies(cleanup protocol.Cleanup, id protocol.SettingID) bool {
	isLimit := id == protocol.SettingRetention || id == protocol.SettingRetentionBytes
	return !isLimit || cleanup&protocol.CleanupDelete != 0
}

// ineffective reports whether a topic with that cleanup would ignore s. A limit of 0 asks for none, which it obeys.
func ineffective(cleanup protocol.Cleanup, s protocol.Setting) bool {
	return s.Value != 0 && !Applies(cleanup, s.ID)
}

// LimitsDependOnTopic reports whether CheckLimits needs the topic's current settings to judge the changes.
func LimitsDependOnTopic(changes protocol.TopicSettings) bool {
	_, namesCleanup := changes.Get(protocol.SettingCleanup)
	return !namesCleanup && slices.ContainsFunc(changes, func(s protocol.Setting) bool { return ineffective(protocol.CleanupCompact, s) })
}

// CheckLimits refuses changes that set a limit which the topic would never apply. before is nil for a new topic. Changes
// with an outdated revision pass, because the broker ignores them.
//
// Errors: protocol.BadRequest.
func CheckLimits(before, changes protocol.TopicSettings) error {
	if CompareTopicRevision(changes, before).Outdated() {
		return nil
	}
	cleanup := cleanupAfter(before, changes)
	for _, s := range changes {
		if ineffective(cleanup, s) {
			name := s.ID.Spec().Name
			return &protocol.Error{Code: protocol.BadRequest, Setting: name,
				Detail: fmt.Sprintf("%s has no effect with cleanup=%s", name, cleanup),
				Hint:   fmt.Sprintf("set cleanup=compact,delete to apply the limit, or leave out %s", name)}
		}
	}
	return nil
}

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
