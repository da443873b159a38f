// Package topicsettings has the rules about topic settings that the broker and its clients share.
package topicsettings

import "github.com/millrace-mq/millrace/protocol"

// Differs returns the listed value of a requested setting, and whether it is another. Brokers omit some settings
// while they are off, because older clients refuse them. Any other omitted setting does not apply to that broker.
func Differs(listed protocol.TopicSettings, asked protocol.Setting) (value uint64, differs bool) {
	value, ok := listed.Get(asked.ID)
	off := asked.ID == protocol.SettingCompress || asked.ID == protocol.SettingMaxBacklog || asked.ID == protocol.SettingReplicaAck ||
		asked.ID == protocol.SettingLogAppendTime || asked.ID == protocol.SettingMinCompactionLag || asked.ID == protocol.SettingMaxCompactionLag ||
		asked.ID == protocol.SettingKeyHash || asked.ID == protocol.SettingCompression || asked.ID == protocol.SettingConvertKafka
	return value, (ok || off) && value != asked.Value
}

// KeyHashNames are the values of key_hash, from 0 on.
var KeyHashNames = []string{protocol.KeyHashXXH64.String(), protocol.KeyHashMurmur2.String(), protocol.KeyHashCRC32.String()}

// KeyHash returns the hash of a topic with the listed settings.
func KeyHash(listed protocol.TopicSettings) protocol.KeyHash {
	value, _ := listed.Get(protocol.SettingKeyHash)
	return protocol.KeyHash(value)
}

// CheckLags refuses compaction lags that contradict each other.
func CheckLags(settings protocol.TopicSettings) error {
	least, _ := settings.Get(protocol.SettingMinCompactionLag)
	most, _ := settings.Get(protocol.SettingMaxCompactionLag)
	if most == 0 || least <= most {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Detail: "min_compaction_lag (ms) must not be more than max_compaction_lag",
		Actual: least, Limit: most, Setting: "min_compaction_lag"}
}
