package annotate

// operateMessages are the rows of Messages that package protocol/operate has the codecs of.
var operateMessages = []MessageSpec{
	{"ConnsList", "requests a page of connections, sorted by number", []MessageField{
		{"after", "u64", "", "connections after this number; 0 = from the first", nil}}},
	{"Conn", "one connection as the broker sees it", []MessageField{
		{"id", "u64", "", "counts from 1 since the broker started", nil},
		{"peer", "str", "", "address and port", nil},
		{"client", "str", "", "name and version from HELLO", nil},
		{"user", "str", "", "empty = not authenticated", nil},
		{"state", "u8", "conn state", "", nil},
		{"legacy", "u8", "bool", "it uses the legacy protocol", nil},
		{"ageMillis", "u64", "", "since it was accepted", nil},
		{"idleMillis", "u64", "", "since the last bytes arrived", nil},
		{"opcode", "u16", "", "of the last request; runs are not requests", nil},
		{"bytesIn", "u64", "", "received, as counted by the kernel; 0 if unavailable", nil},
		{"bytesOut", "u64", "", "acknowledged by the peer's kernel; 0 if unavailable", nil},
		{"handles", "u32", "", "open partitions", nil},
		{"subscriptions", "u32", "", "of streams and queues", nil},
		{"consumers", "u32", "", "of queues, including unsubscribed ones that are still settling", nil},
		{"memberships", "u32", "", "of groups", nil},
		{"pending", "u64", "", "bytes of responses not yet written, plus unsent bytes in the kernel", nil},
		{"unanswered", "u32", "", "runs and settles", nil}}},
	{"ConnsReply", "one page of connections", []MessageField{
		{"more", "u8", "bool", "another page follows", nil},
		{"items", "list", "", "", []MessageField{
			{"conn", "conn", "", "", nil}}}}},
	{"Kill", "closes a connection; its client may reconnect", []MessageField{
		{"id", "u64", "", "from CONNS", nil}}},
	{"Drain", "requests the drain state, or starts a drain and shutdown", []MessageField{
		{"begin", "u8", "bool", "start the drain", nil}}},
	{"DrainReply", "the progress of a drain", []MessageField{
		{"state", "u8", "drain state", "", nil},
		{"connections", "u32", "", "excluding those that only watch the drain", nil},
		{"unanswered", "u32", "", "runs and settles", nil},
		{"consumers", "u32", "", "of queues; they may hold leased messages", nil},
		{"memberships", "u32", "", "of groups", nil},
		{"leftMillis", "u64", "", "while draining: until the remaining connections are closed", nil}}},
	{"Config", "requests or reloads the configuration", []MessageField{
		{"reload", "u8", "bool", "reload it", nil}}},
	{"Key", "one configuration key", []MessageField{
		{"name", "str", "", "", nil},
		{"value", "str", "", "for secrets, only the file name", nil},
		{"before", "str", "", "after a reload: the previous value", nil},
		{"origin", "str", "", "the source of the value", nil},
		{"restart", "u8", "bool", "after a reload: it takes effect at the next start", nil}}},
	{"ConfigReply", "all keys; after a reload, the changed keys, or the problems that prevented it", []MessageField{
		{"keys", "list", "", "", []MessageField{
			{"key", "key", "", "", nil}}},
		{"problems", "list", "", "", []MessageField{
			{"problem", "str", "", "", nil}}}}},
	{"LogLevel", "sets or requests the log level", []MessageField{
		{"level", "str", "", "debug, info, warn or error; empty = do not change it", nil},
		{"millis", "u32", "", "until log.level applies again; 0 = until it is set again or the broker stops", nil}}},
	{"LogLevelReply", "the current log level", []MessageField{
		{"level", "str", "", "", nil},
		{"before", "str", "", "the level before the request", nil},
		{"configured", "str", "", "log.level", nil},
		{"leftMillis", "u32", "", "until log.level applies again; 0 = no temporary level", nil}}},
	{"LogLines", "requests buffered log lines by number", []MessageField{
		{"after", "u64", "", "lines after this number; 0 = from the oldest", nil}}},
	{"LogLinesReply", "one page of lines", []MessageField{
		{"more", "u8", "bool", "another page follows", nil},
		{"last", "u64", "", "number of the last line, or the requested number if there are none", nil},
		{"lines", "list", "", "", []MessageField{
			{"line", "str", "", "", nil}}}}},
	{"ClusterStatus", "asks for the nodes of the cluster, and for the partitions of the key's topic or, without a key, those that need attention", []MessageField{
		{"from", "u32", "", "first partition of the page", nil}}},
	{"ClusterStatusReply", "one page of the status", []MessageField{
		{"json", "str", "", "the object that millrace cluster status -o json prints; later versions may add fields", nil}}},
	{"JSONReply", "the object that a route of the HTTP API returns", []MessageField{
		{"json", "str", "", "the OpenAPI document describes it; later versions may add fields", nil}}},
	{"ClusterTransfer", "moves the leadership of a partition of the key's topic or, without a key, of the metadata group", []MessageField{
		{"partition", "u32", "", "", nil},
		{"to", "str", "", "a node's client address, peer address, id, or the start of its id", nil}}},
	{"ClusterChange", "starts or cancels the move of a replica of the key's topic or, without a key, the removal of a node; CLUSTER_STATUS shows the progress", []MessageField{
		{"action", "u8", "", "1 move, 2 cancel a move, 3 remove, 4 remove even if fewer copies remain, 5 cancel a removal", nil},
		{"partition", "u32", "", "of a move", nil},
		{"node", "str", "", "the node that gives up the replica, or that is removed: an address, or at least four digits of its id", nil},
		{"to", "str", "", "the node that gets the replica", nil}}},
	{"ClusterChangeReply", "the change is recorded", []MessageField{
		{"node", "str", "", "id of the node that gets the replica, or that is removed", nil},
		{"changed", "u8", "bool", "there was a change to record", nil}}},
	{"ClusterBackup", "makes the nodes hold the files of a backup, as of one moment", []MessageField{
		{"users", "u8", "bool", "include users, tokens and rules", nil},
		{"topics", "list", "", "at most 1,000; none = all", []MessageField{{"topic", "str", "", "", nil}}}}},
	{"ClusterBackupReply", "the backup, for BACKUP_READ", []MessageField{
		{"backup", "u64", "", "", nil},
		{"cluster", "u64", "", "", nil},
		{"cut", "u64", "time", "", nil},
		{"nodes", "list", "", "that hold files", []MessageField{{"node", "u64", "", "", nil}}}}},
	{"BackupRead", "reads a file of a backup, through any node", []MessageField{
		{"backup", "u64", "", "", nil},
		{"action", "u8", "", "0 = read; 1 = renew the backup, which a node releases after a minute without a request; 2 = end it; 3 = verify a segment, and rebuild the replica if it is damaged, in which case the reply has the reason", nil},
		{"node", "u64", "", "", nil},
		{"file", "u32", "", "0 = a JSON list of the node's other files, from 1 on: name, size and, for those that cannot be read, data in base64", nil},
		{"position", "u64", "", "", nil}}},
	{"BackupReadReply", "a part of the file", []MessageField{
		{"data", "str", "", "63 KiB, or less at the end of the file", nil}}},
	{"RestoreBegin", "starts to restore a topic of a backup under the name in the key, on the node that receives it", []MessageField{
		{"source", "str", "", "the topic in the archive", nil},
		{"settings", "settings", "", "replace those in the archive; partitions is refused", nil}}},
	{"RestoreID", "names a restore; RESTORE_COMMIT creates its topic, and any node can answer a repeat", []MessageField{
		{"restore", "u64", "", "also the id of the topic", nil}}},
	{"RestoreStep", "continues a restore, which ends after a minute without a request", []MessageField{
		{"restore", "u64", "", "", nil},
		{"action", "u8", "", "0 = only report; 1 = write a chunk of the archive; 2 = cancel", nil},
		{"chunk", "u64", "", "from 0, in any order, below next + 64", nil},
		{"data", "str", "", "63 KiB; a shorter chunk is the last", nil}}},
	{"RestoreStatus", "how far a restore has come", []MessageField{
		{"json", "str", "", "next, the first chunk not read; to_copy and copied, in bytes; then result, which allows RESTORE_COMMIT, or failure", nil}}},
	{"ClusterVerify", "asks for one step of a comparison of the replicas of a partition of the key's topic or, without a key, of the metadata group", []MessageField{
		{"partition", "u32", "", "", nil},
		{"from", "u64", "", "first index of the step; 0 = the start of the log", nil},
		{"to", "u64", "", "last index of the comparison; 0 = the highest commit index among the replicas", nil},
		{"wait", "u8", "bool", "wait briefly for lagging replicas to catch up", nil}}},
	{"ClusterVerifyReply", "the result of the step", []MessageField{
		{"json", "str", "", "a partition as millrace cluster verify -o json prints it; if it has next, ask again from there up to its commit", nil}}},
	{"RoutesReply", "the nodes of the cluster and where the partitions of the key's topic are, as far as the answering node knows; a key needs one of the rights read, write and describe", []MessageField{
		{"self", "u64", "", "id of the node that answers", nil},
		{"topic", "u64", "", "id of the topic; 0 without a key", nil},
		{"nodes", "list", "", "", []MessageField{
			{"id", "u64", "", "", nil},
			{"client", "str", "", "advertised address; empty = none", nil},
			{"zone", "str", "", "", nil},
			{"up", "u8", "bool", "the answering node reaches it", nil}}},
		{"partitions", "list", "", "from partition 0", []MessageField{
			{"leader", "u8", "", "position in nodes, counted from 1; 0 = none", nil},
			{"term", "u32", "", "of the leader; of two answers, the higher term is the newer", nil},
			{"replicas", "list", "", "", []MessageField{
				{"node", "u8", "", "position in nodes, counted from 1; 0 = none", nil}}}}}}},
	{"TransactPart", "part of a transaction; docs/applications/transactions.md has the layout of the whole. Parts are sent in order, and the response to the last one is the outcome", []MessageField{
		{"total", "u32", "", "bytes of the whole transaction, at most 4 MiB", nil},
		{"position", "u32", "", "of this part in it; 0 begins a transaction", nil},
		{"data", "str", "", "", nil}}},
	{"Health", "asks what is wrong with the broker", []MessageField{
		{"topic", "str", "", "only this topic; empty = all, and the broker as a whole", nil},
		{"after", "str", "", "the last topic of the previous page; empty = the first page", nil}}},
	{"HealthReply", "what is wrong, as far as the user may describe the cluster and the topics", []MessageField{
		{"more", "u8", "bool", "another page of topics follows", nil},
		{"problems", "list", "", "those of /healthz; on the first page only", []MessageField{
			{"check", "str", "", "process, disk, flush, clock, cluster, topic, storage, damage or transaction", nil},
			{"topic", "str", "", "empty where it is about no single topic", nil},
			{"text", "str", "", "what is wrong and what to do", nil}}},
		{"topics", "list", "", "every topic that is not ok, by name", []MessageField{
			{"topic", "str", "", "", nil},
			{"state", "str", "", "the most serious of unserved, failed, read-only, damaged and stuck", nil}}}}},
}
