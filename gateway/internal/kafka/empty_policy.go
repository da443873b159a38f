package kafka

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// An empty cleanup.policy keeps every message, whatever the retention configs say. The broker has no such policy, so the
// topic gets the settings of keepForever, and only its labels have the retention configs.

const (
	emptyPolicy = 0 // as a value of protocol.SettingCleanup
	policyLabel = labelPrefix + "cleanup.policy"
)

var (
	keepForever = protocol.TopicSettings{
		{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupDelete)},
		{ID: protocol.SettingRetention},
		{ID: protocol.SettingRetentionBytes},
	}
	retentionConfigs = []*topicConfig{findConfig("retention.ms"), findConfig("retention.bytes")}
)

// override returns the settings with the changes applied.
func override(settings protocol.TopicSettings, changes ...protocol.Setting) protocol.TopicSettings {
	kept := slices.DeleteFunc(slices.Clone(settings), func(s protocol.Setting) bool {
		_, changed := protocol.TopicSettings(changes).Get(s.ID)
		return changed
	})
	return append(kept, changes...)
}

// hasEmptyPolicyLabel reports whether a Kafka client has set cleanup.policy to the empty string, which differs from
// never having set it.
func (d *definition) hasEmptyPolicyLabel() bool {
	text, labeled := d.Labels[policyLabel]
	return labeled && text == ""
}

// decodeEmptyPolicy makes a topic with an empty cleanup.policy show the values that the Kafka client has set, instead
// of the keepForever settings that the broker stores for it. If one of those settings has since been changed outside
// the gateway, the empty policy no longer applies and the stored settings are left as they are.
func (d *definition) decodeEmptyPolicy() {
	changed := slices.ContainsFunc(keepForever, func(s protocol.Setting) bool { return settingOf(d.settings, s.ID) != s.Value })
	if changed || !d.hasEmptyPolicyLabel() {
		return
	}
	d.settings = override(d.settings, protocol.Setting{ID: protocol.SettingCleanup, Value: emptyPolicy})
	for _, t := range retentionConfigs {
		value, err := t.parse(d.Labels[labelPrefix+t.name])
		if err != nil {
			// The config has no valid label, so the client has not set it.
			value = settingOf(d.Defaults, t.setting)
		}
		d.settings = override(d.settings, protocol.Setting{ID: t.setting, Value: value})
	}
}

// encodeEmptyPolicy adds what the broker needs to emulate an empty cleanup.policy. While the policy is empty, the
// settings become keepForever and the retention configs are kept only in labels. When the revision ends that policy,
// the retention configs become real settings again.
func (r *revision) encodeEmptyPolicy() {
	next := override(r.now.settings, r.Settings...)
	_, named := r.Settings.Get(protocol.SettingCleanup)
	switch {
	case settingOf(next, protocol.SettingCleanup) == emptyPolicy:
		r.labelRetention()
		r.Settings = override(r.Settings, keepForever...)
	case settingOf(r.now.settings, protocol.SettingCleanup) == emptyPolicy:
		for _, t := range retentionConfigs {
			r.Settings = override(r.Settings, protocol.Setting{ID: t.setting, Value: settingOf(next, t.setting)})
		}
	case r.now.hasEmptyPolicyLabel() && !named: // another interface has ended it
		r.Remove = append(r.Remove, policyLabel)
	}
}

// labelRetention updates the labels of the retention configs that the revision omits, since another interface may have
// changed their settings.
func (r *revision) labelRetention() {
	for _, t := range retentionConfigs {
		if _, named := r.Settings.Get(t.setting); named {
			continue
		}
		_, labeled := r.now.Labels[labelPrefix+t.name]
		if labeled || settingOf(r.now.settings, t.setting) != settingOf(r.now.Defaults, t.setting) {
			r.Set[labelPrefix+t.name], _ = r.now.describeSetting(t)
		}
	}
}
