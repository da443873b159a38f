// Package topicsettings compares requested topic settings with those that a broker lists.
package topicsettings

import "github.com/millrace-mq/millrace/protocol"

// Differs returns the listed value of a requested setting, and whether it is another. Brokers omit some settings
// while they are off, because older clients refuse them. Any other omitted setting does not apply to that broker.
func Differs(listed protocol.TopicSettings, asked protocol.Setting) (value uint64, differs bool) {
	value, ok := listed.Get(asked.ID)
	off := asked.ID == protocol.SettingCompress || asked.ID == protocol.SettingMaxBacklog || asked.ID == protocol.SettingReplicaAck ||
		asked.ID == protocol.SettingLogAppendTime
	return value, (ok || off) && value != asked.Value
}
