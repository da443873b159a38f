package settingrules

import (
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
