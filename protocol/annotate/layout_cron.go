package annotate

// cronMessages are the rows of Messages for recurring schedules.
var cronMessages = []MessageSpec{
	{"CronSpec", "defines a recurring schedule of the topic in the key", []MessageField{
		{"name", "str", "", "unique in the topic; follows the rules of topic names", nil},
		{"expression", "str", "", "five cron fields, a shorthand such as @daily, or @every and a duration", nil},
		{"zone", "str", "", "IANA name; empty = UTC", nil},
		{"missed", "u8", "", "missed occurrences that are published: 0 the latest, 1 all, 2 none", nil},
		{"lane", "u8", "lane", "", nil},
		{"hasKey", "u8", "bool", "", nil},
		{"messageKey", "str", "", "", nil},
		{"headers", "str", "", "encoded as in a record", nil},
		{"hasValue", "u8", "bool", "the message has a value, and is not a tombstone", nil},
		{"value", "str", "", "", nil}}},
	{"CronInfo", "a recurring schedule and its state", []MessageField{
		{"spec", "cronspec", "", "", nil},
		{"hidden", "u8", "bool", "key, headers and value are left out, because the user may not read the topic", nil},
		{"paused", "u8", "bool", "", nil},
		{"partition", "u32", "", "of the next occurrence", nil},
		{"last", "u64", "time", "the last occurrence that fired; 0 = none", nil},
		{"fired", "u64", "", "occurrences", nil},
		{"skipped", "u64", "", "missed occurrences that were not published", nil},
		{"pending", "u64", "time", "an occurrence that fired and is not yet known to be published; 0 = none", nil},
		{"problem", "str", "", "why the schedule does not publish; empty = no problem", nil},
		{"times", "list", "", "upcoming occurrences; none while paused", []MessageField{
			{"next", "u64", "time", "", nil}}}}},
	{"CronPutReply", "what CRON_PUT did", []MessageField{
		{"created", "u8", "bool", "", nil},
		{"changed", "u8", "bool", "the schedule did not have this definition already", nil},
		{"info", "croninfo", "", "", nil}}},
	{"CronList", "asks for one recurring schedule of the topic in the key, or for a page of them", []MessageField{
		{"name", "str", "", "empty = a page", nil},
		{"after", "str", "", "the page begins after this name", nil},
		{"times", "u32", "", "upcoming occurrences of each schedule", nil}}},
	{"CronListReply", "one page, in the order of names", []MessageField{
		{"more", "u8", "bool", "another page follows", nil},
		{"items", "list", "", "", []MessageField{
			{"info", "croninfo", "", "", nil}}}}},
	{"CronPause", "pauses or resumes a recurring schedule", []MessageField{
		{"name", "str", "", "", nil},
		{"paused", "u8", "bool", "pause it, instead of resuming it", nil}}},
	{"CronDelete", "removes a recurring schedule", []MessageField{
		{"name", "str", "", "", nil}}},
	{"CronRecord", "body of a CRON control record", []MessageField{
		{"removed", "u8", "bool", "then spec has only a name", nil},
		{"paused", "u8", "bool", "", nil},
		{"after", "u64", "time", "occurrences up to this time never fire", nil},
		{"spec", "cronspec", "", "if its expression ends with a space, a first header x-cron-owner names the owner", nil}}},
	{"CronFireRecord", "body of a CRON_FIRE control record", []MessageField{
		{"name", "str", "", "", nil},
		{"time", "u64", "time", "the occurrence; without a ticket, the last one that was skipped", nil},
		{"skipped", "u64", "", "missed occurrences that are not published", nil},
		{"ticket", "u64", "", "of the message: bit 63 is set, and it rises within a topic; 0 = no message", nil},
		{"partition", "u32", "", "that receives the message", nil}}},
}
