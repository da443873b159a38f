package settingrules

import (
	"cmp"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/settings"
)

// This file has the rules of complete declarations, with which a rollback restores the earlier settings. Each rule turns
// the declaration into an ordinary change that also names the defaults of the settings that it omits.
//
// Leaving a setting out must not do what cannot be undone, because an operator may have set it to save data. So a setting
// stays if its default would remove or move messages, or protect them less.

// CompleteQueue returns the change that makes a queue what declared says and nothing more. The change names no pause.
func CompleteQueue(topic string, queue, declared *protocol.SubscriptionSpec) protocol.SubscriptionSpec {
	change := *declared
	change.Settings = slices.Clone(declared.Settings)
	if CompareQueueRevision(declared.Settings, queue.Settings).Repeats() {
		return change
	}
	for _, s := range resettableInQueue(queue, declared) {
		change.Settings = append(change.Settings, protocol.Setting{ID: s.ID, Value: queueDefault(s.ID, declared)})
	}
	change.DeadLetter = cmp.Or(declared.DeadLetter, DefaultDeadLetter(topic))
	change.Match = cmp.Or(declared.Match, protocol.NoFilter)
	return change
}

// ResetInQueue lists, as NAME=VALUE, what a queue loses because a complete declaration does not name it.
func ResetInQueue(topic string, queue, declared *protocol.SubscriptionSpec) []string {
	if compared := CompareQueueRevision(declared.Settings, queue.Settings); compared.Outdated() || compared.Repeats() {
		return nil
	}
	return append(assignments(resettableInQueue(queue, declared)), undeclaredTexts(topic, queue, declared)...)
}

func resettableInQueue(queue, declared *protocol.SubscriptionSpec) []protocol.Setting {
	return slices.DeleteFunc(undeclaredInQueue(queue, declared), func(s protocol.Setting) bool { return savesJobs(s, declared) })
}

// SettingsAfterComplete returns the settings that a queue stores after a complete declaration. Those that are stored only
// if they are named are left out instead of being reset, because naming their default means more than omitting them.
func SettingsAfterComplete(topic string, queue, declared *protocol.SubscriptionSpec) protocol.SubscriptionSettings {
	next := ApplyToQueue(queue.Settings, CompleteQueue(topic, queue, declared).Settings).WithPaused(false)
	return slices.DeleteFunc(next, func(s protocol.Setting) bool {
		_, named := protocol.TopicSettings(declared.Settings).Get(s.ID)
		stored := protocol.Setting{ID: s.ID, Value: queue.Settings.Get(s.ID)}
		return settings.Of(s.ID).AsNamed && !named && !savesJobs(stored, declared)
	})
}

// savesJobs reports whether a queue's setting keeps jobs that the declared queue would lose with the default.
func savesJobs(s protocol.Setting, declared *protocol.SubscriptionSpec) bool {
	switch s.ID {
	case protocol.SettingDeadExpired, protocol.SettingLeaseCommitted, protocol.SettingRetain:
		return s.Value != 0
	case protocol.SettingMaxAttempts:
		triesLonger := s.Value == 0 || s.Value > s.ID.Spec().Default
		leavesNoGap := s.Value == 0 && declared.Settings.Get(protocol.SettingOrdered) != 0
		return leavesNoGap || triesLonger && declared.DeadLetter == protocol.NoDeadLetter
	}
	return false
}

// queueDefault returns the value that a declaration means by omitting a setting.
func queueDefault(id protocol.SettingID, declared *protocol.SubscriptionSpec) uint64 {
	if id == protocol.SettingInheritKey && declared.Settings.Get(protocol.SettingLatest) != 0 {
		return 0
	}
	if id == protocol.SettingRetain && declared.Name == jobwire.SQSSubscription {
		return 0
	}
	return id.Spec().Default
}

// CompleteTopic is CompleteQueue for a topic that has the settings current, on a broker with these defaults. A topic
// cannot lose partitions, so a lower number is left out instead of making the rollback fail.
func CompleteTopic(current, declared, defaults protocol.TopicSettings) protocol.TopicSettings {
	change := slices.DeleteFunc(slices.Clone(declared), func(s protocol.Setting) bool { return lowersPartitions(current, s) })
	if CompareTopicRevision(declared, current).Repeats() {
		return change
	}
	for _, s := range undeclaredInTopic(current, declared, defaults) {
		reset := protocol.Setting{ID: s.ID, Value: valueOrDefault(defaults, s.ID)}
		// Any cleanup is assumed, because the change may set another.
		isRisky := Risky(reset, s.Value, protocol.CleanupDelete|protocol.CleanupCompact)
		if !isRisky && !placesMessages(s.ID) {
			change = append(change, reset)
		}
	}
	return change
}

// ChangesTopic reports whether a change has any effect on a topic with the settings current. A declaration without one
// is not sent, so that it needs no right to alter the topic.
func ChangesTopic(current, change protocol.TopicSettings) bool {
	differs := func(s protocol.Setting) bool {
		_, differs := TopicDiffers(current, s)
		return differs
	}
	return !CompareTopicRevision(change, current).Outdated() && slices.ContainsFunc(change, differs)
}

// DefaultDeadLetter returns the dead-letter topic of a queue that names none. A dead-letter topic gets none of its own.
func DefaultDeadLetter(topic string) string {
	if strings.HasSuffix(topic, protocol.DeadLetterSuffix) {
		return protocol.NoDeadLetter
	}
	return topic + protocol.DeadLetterSuffix
}

// KeptInQueue lists, as NAME=VALUE, what a queue has after a declaration although that does not name it and it is not the
// default. It is empty if the declaration was outdated.
func KeptInQueue(topic string, queue, declared *protocol.SubscriptionSpec) []string {
	if CompareQueueRevision(declared.Settings, queue.Settings).Outdated() {
		return nil
	}
	return append(assignments(undeclaredInQueue(queue, declared)), undeclaredTexts(topic, queue, declared)...)
}

// undeclaredTexts returns the queue's dead-letter topic and filter as NAME=VALUE, unless they are named or the default.
func undeclaredTexts(topic string, queue, declared *protocol.SubscriptionSpec) (texts []string) {
	if declared.DeadLetter == "" && queue.DeadLetter != "" && queue.DeadLetter != DefaultDeadLetter(topic) {
		texts = append(texts, "dead_letter="+queue.DeadLetter)
	}
	if declared.Match == "" && queue.Match != "" {
		texts = append(texts, "match="+filterArgument(queue.Match))
	}
	return texts
}

// KeptInTopic is KeptInQueue for a topic. It leaves out where messages are placed, which no rollback is expected to
// change, unless the declaration asks for fewer partitions.
func KeptInTopic(current, declared, defaults protocol.TopicSettings) []string {
	if CompareTopicRevision(declared, current).Outdated() {
		return nil
	}
	kept := slices.DeleteFunc(undeclaredInTopic(current, declared, defaults), func(s protocol.Setting) bool { return placesMessages(s.ID) })
	for _, s := range declared {
		if lowersPartitions(current, s) {
			kept = append(kept, protocol.Setting{ID: s.ID, Value: valueOrDefault(current, s.ID)})
		}
	}
	return assignments(kept)
}

// KeptWarning words the result of KeptInQueue or KeptInTopic for a complete declaration, and is empty if that is.
func KeptWarning(kept []string) string {
	if len(kept) == 0 {
		return ""
	}
	return "these settings stay, because the revision is not new or resetting them could remove or move messages: " + strings.Join(kept, " ")
}

// undeclaredInQueue returns the queue's settings that are neither named nor at their defaults.
func undeclaredInQueue(queue, declared *protocol.SubscriptionSpec) (list []protocol.Setting) {
	for _, row := range protocol.QueueSettings {
		_, named := protocol.TopicSettings(declared.Settings).Get(row.ID)
		value, stored := protocol.TopicSettings(queue.Settings).Get(row.ID)
		if stored && !named && value != queueDefault(row.ID, declared) && row.ID != protocol.SettingRevision {
			list = append(list, protocol.Setting{ID: row.ID, Value: value})
		}
	}
	return list
}

// undeclaredInTopic is undeclaredInQueue for a topic. It leaves out the limits that the topic does not apply.
func undeclaredInTopic(current, declared, defaults protocol.TopicSettings) (list []protocol.Setting) {
	cleanup := cleanupAfter(current, declared)
	for _, row := range protocol.Settings {
		if !Applies(cleanup, row.ID) {
			continue
		}
		_, named := declared.Get(row.ID)
		value := valueOrDefault(current, row.ID)
		if !named && value != valueOrDefault(defaults, row.ID) && row.ID != protocol.SettingTopicRevision {
			list = append(list, protocol.Setting{ID: row.ID, Value: value})
		}
	}
	return list
}

// placesMessages reports whether a setting of topics decides in which partitions or on which nodes messages are.
func placesMessages(id protocol.SettingID) bool {
	return id == protocol.SettingPartitions || id == protocol.SettingReplicas || id == protocol.SettingKeyHash
}

func lowersPartitions(current protocol.TopicSettings, s protocol.Setting) bool {
	return s.ID == protocol.SettingPartitions && s.Value < valueOrDefault(current, s.ID)
}

func assignments(list []protocol.Setting) (texts []string) {
	for _, s := range list {
		row := settings.Of(s.ID)
		texts = append(texts, row.Name+"="+argument(row, s.Value))
	}
	return texts
}
