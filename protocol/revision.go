package protocol

// The revisions of topics and queues, which are numbers that an application gives its settings. A request with a lower
// revision than the one in force succeeds and changes nothing. One that names none keeps it, and 0 removes it.
const (
	SettingTopicRevision SettingID = 30
	SettingRevision      SettingID = 277 // of a queue
)

// CronRevision is a flag of the header of the requests that take CronOwner: in the reply, the expression of a schedule
// that has a revision is followed by a zero byte and that number in decimal.
const CronRevision uint16 = 1 << 1
