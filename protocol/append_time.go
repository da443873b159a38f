package protocol

const (
	// SettingLogAppendTime makes the gateway store the records of Kafka producers without their timestamps.
	SettingLogAppendTime SettingID = 24

	// OpenedLogAppendTime is a bit of the items field of OPEN's response: the topic has SettingLogAppendTime.
	OpenedLogAppendTime uint32 = 2
)
