package annotate

// accessMessages are the rows of Messages for authentication, users and rules.
var accessMessages = []MessageSpec{
	{"Auth", "one authentication step; the first selects the mechanism, and later ones repeat it", []MessageField{
		{"mechanism", "str", "", "SCRAM-SHA-256 (RFC 7677), SCRAM-SHA-512, TOKEN or CERTIFICATE", nil},
		{"data", "str", "", "the mechanism's message", nil}}},
	{"AuthReply", "the result of one step; a failure is a response with a status", []MessageField{
		{"done", "u8", "bool", "the connection is authenticated", nil},
		{"data", "str", "", "the mechanism's message", nil},
		{"user", "str", "", "set when done", nil},
		{"roles", "u8", "roles", "set when done", nil}}},
	{"UserPut", "creates or changes the user in the key", []MessageField{
		{"what", "u8", "user put", "which fields to set", nil},
		{"roles", "u8", "roles", "", nil},
		{"iterations", "u32", "", "of the key derivation; 4,096 to 1,000,000", nil},
		{"salt", "str", "", "8 to 64 bytes; empty = no password", nil},
		{"storedKey", "str", "", "32 bytes: SHA-256 of the client's key", nil},
		{"serverKey", "str", "", "32 bytes", nil},
		{"bytes", "u64", "", "published per second; 0 = no limit, as for the following fields", nil},
		{"messages", "u64", "", "published per second", nil},
		{"connections", "u32", "", "open at a time", nil},
		{"topics", "u32", "", "existing topics that the user created", nil}}},
	{"ScramPut", "sets the keys of one mechanism for the user in the key, who is created if necessary", []MessageField{
		{"mechanism", "str", "", "SCRAM-SHA-256 or SCRAM-SHA-512", nil},
		{"iterations", "u32", "", "of the key derivation; 4,096 to 1,000,000", nil},
		{"salt", "str", "", "8 to 64 bytes; empty = remove the keys", nil},
		{"storedKey", "str", "", "32 or 64 bytes", nil},
		{"serverKey", "str", "", "32 or 64 bytes", nil}}},
	{"UserDefine", "a USER_PUT, whose password replaces the keys of both mechanisms, and then a SCRAM_PUT, as one change", []MessageField{
		{"scramput", "scramput", "", "", nil},
		{"userput", "userput", "", "", nil}}},
	{"ScramListReply", "one page of the users that have keys, sorted by name", []MessageField{
		{"more", "u8", "bool", "another page follows", nil},
		{"items", "list", "", "", []MessageField{
			{"name", "str", "", "", nil},
			{"sha256", "u32", "", "iterations; 0 = no keys", nil},
			{"sha512", "u32", "", "iterations; 0 = no keys", nil}}}}},
	{"UserInfo", "a user, without secrets", []MessageField{
		{"name", "str", "", "", nil},
		{"roles", "u8", "roles", "", nil},
		{"password", "u8", "bool", "the user has one", nil},
		{"bytes", "u64", "", "published per second; 0 = no limit, as for the following fields", nil},
		{"messages", "u64", "", "published per second", nil},
		{"connections", "u32", "", "open at a time", nil},
		{"topics", "u32", "", "existing topics that the user created", nil},
		{"changed", "u64", "time", "", nil},
		{"tokens", "list", "", "", []MessageField{
			{"id", "str", "", "", nil},
			{"created", "u64", "time", "", nil},
			{"expires", "u64", "time", "0 = never", nil}}}}},
	{"UserListReply", "one page of users, sorted by name", []MessageField{
		{"more", "u8", "bool", "another page follows", nil},
		{"items", "list", "", "", []MessageField{
			{"userinfo", "userinfo", "", "", nil}}}}},
	{"TokenPut", "adds or revokes a token of the user in the key", []MessageField{
		{"id", "str", "", "1 to 32 of a-z 0-9", nil},
		{"hash", "str", "", "SHA-256 of the token; empty = revoke the token", nil},
		{"expires", "u64", "time", "0 = never", nil}}},
	{"Rule", "allows or denies rights; a rule replaces an earlier one that differs only in its rights", []MessageField{
		{"deny", "u8", "bool", "the rule denies", nil},
		{"subject", "u8", "subject", "the kind of subject", nil},
		{"name", "str", "", "of the user or role", nil},
		{"resource", "u8", "resource", "", nil},
		{"match", "u8", "match", "", nil},
		{"pattern", "str", "", "matched against the topic or group name", nil},
		{"rights", "u16", "rights", "", nil}}},
	{"RuleEdit", "adds Kafka's operations to a rule, or removes them, and keeps its others", []MessageField{
		{"remove", "u8", "bool", "", nil},
		{"rule", "rule", "", "its rights have the bit kafka", nil}}},
	{"RuleList", "requests a page of rules, in the broker's order", []MessageField{
		{"skip", "u32", "", "the number of rules to skip", nil}}},
	{"RuleListReply", "one page of rules", []MessageField{
		{"more", "u8", "bool", "another page follows", nil},
		{"items", "list", "", "", []MessageField{
			{"rule", "rule", "", "", nil}}}}},
	{"RuleCheck", "checks whether the user in the key has a right", []MessageField{
		{"right", "u8", "right", "", nil},
		{"resource", "u8", "resource", "", nil},
		{"name", "str", "", "of the topic or group", nil}}},
	{"RuleCheckReply", "the decision and its reason", []MessageField{
		{"allowed", "u8", "bool", "", nil},
		{"reason", "str", "", "", nil}}},
}
