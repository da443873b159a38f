package annotate

// schemaMessages are the rows of Messages for the schemas of topics.
var schemaMessages = []MessageSpec{
	{"SchemaPut", "gives the topic in the key a JSON Schema; a new version is added unless the latest has this document and mode", []MessageField{
		{"warn", "u8", "bool", "violations are counted and not refused", nil},
		{"document", "str", "", "JSON; stored without white space", nil}}},
	{"SchemaGet", "asks for a version of the schema of the topic in the key", []MessageField{
		{"version", "u32", "", "0 = the latest", nil}}},
	{"SchemaInfo", "one version of a topic's schema", []MessageField{
		{"topic", "str", "", "", nil},
		{"version", "u32", "", "from 1", nil},
		{"oldest", "u32", "", "the first version that is kept", nil},
		{"latest", "u32", "", "the version in force", nil},
		{"warn", "u8", "bool", "violations are counted and not refused", nil},
		{"created", "u64", "time", "", nil},
		{"violations", "u64", "", "SCHEMA_GET of the latest version: records that violated it on the topic's leaders, since they started", nil},
		{"document", "str", "", "empty in a list", nil}}},
	{"SchemaPutReply", "what SCHEMA_PUT did", []MessageField{
		{"changed", "u8", "bool", "a version was added", nil},
		{"info", "schemainfo", "", "", nil}}},
	{"SchemaListReply", "one page of latest versions, in the order of their topics", []MessageField{
		{"more", "u8", "bool", "another page follows", nil},
		{"items", "list", "", "", []MessageField{
			{"info", "schemainfo", "", "", nil}}}}},
}
