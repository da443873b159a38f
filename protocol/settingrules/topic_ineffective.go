package settingrules

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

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
