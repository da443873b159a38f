package annotate

import (
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

// MessageField is one field of a message.
type MessageField struct {
	Name  string
	Type  string         // u8, u16, u32, u64, str (u16 length + bytes), list, or the name of a message in lower case
	Means string         // the set of Values that the number is from; "time" = ns since 1970; "" = a plain number
	Text  string         // its description; "" if the name is enough
	Items []MessageField // of a list: a u32 count, then these fields for each item
}

// MessageSpec is one row of the message table.
type MessageSpec struct {
	Name   string // as the opcode table's Args and Result name it
	Text   string
	Fields []MessageField
}

// Messages is the table of payload layouts. A test compares it with the layouts in the codecs' comments and with the
// bytes that the codecs write.
var Messages = append([]MessageSpec{
	{"Position", "a position in a partition, resolved by the broker", []MessageField{
		{"kind", "u8", "position kind", "", nil},
		{"value", "u64", "", "offset, count or time, depending on kind; otherwise 0", nil}}},
	{"Error", "the payload of a RESPONSE or ACK with a status, and of GOAWAY; the code is in the header", []MessageField{
		{"detail", "str", "", "what happened; at most 1,024 bytes, like setting and hint", nil},
		{"actual", "u64", "", "the value that was refused", nil},
		{"limit", "u64", "", "the limit that was exceeded; 0 = none", nil},
		{"setting", "str", "", "the name of that setting or limit", nil},
		{"from", "u64", "", "OFFSET_OUT_OF_RANGE: first offset; CORRUPT: first damaged offset; OUT_OF_SEQUENCE: the expected sequence, with the received one in actual", nil},
		{"to", "u64", "", "OFFSET_OUT_OF_RANGE, LOST_SUFFIX: end; CORRUPT: first offset after the damage", nil},
		{"epoch", "u32", "", "LOST_SUFFIX: the partition's epoch; FENCED, OUT_OF_SEQUENCE of a producer: its newest known epoch", nil},
		{"hint", "str", "", "what to do", nil}}},
	{"Hello", "the first request of a connection", []MessageField{
		{"minVersion", "u8", "", "lowest version that the client supports", nil},
		{"maxVersion", "u8", "", "highest version", nil},
		{"maxFrame", "u32", "", "largest DATA frame that the client accepts, in bytes; 0 = any", nil},
		{"features", "u64", "features", "features that the client supports", nil},
		{"client", "str", "", "name of the program, for logs", nil},
		{"clientVersion", "str", "", "its version", nil}}},
	{"HelloReply", "the broker's identity and limits", []MessageField{
		{"version", "u8", "", "the negotiated version", nil},
		{"features", "u64", "features", "features that the broker supports", nil},
		{"maxFrame", "u32", "", "maximum bytes of a DATA frame", nil},
		{"maxControl", "u32", "", "maximum bytes of any other frame", nil},
		{"maxRun", "u32", "", "maximum bytes of a run, unless it is a single frame", nil},
		{"pingMillis", "u32", "", "the broker pings after receiving nothing for this long, and a client after sending nothing", nil},
		{"nodeID", "u64", "", "of the broker; stable for the lifetime of its data directory", nil},
		{"clock", "u64", "time", "of the broker", nil},
		{"cluster", "str", "", "empty on a standalone broker", nil},
		{"server", "str", "", "name of the broker, for logs", nil},
		{"serverVersion", "str", "", "its version", nil}}},
	{"Open", "requests a handle for one partition of the topic in the key", []MessageField{
		{"partition", "u32", "", "", nil},
		{"flags", "u8", "open flags", "", nil}}},
	{"OpenReply", "the handle and the partition's current state", []MessageField{
		{"handle", "u32", "", "never 0; valid on this connection until CLOSE", nil},
		{"partitions", "u32", "", "of the topic", nil},
		{"floor", "u8", "level", "the topic's minimum durability level", nil},
		{"maxMessage", "u32", "", "maximum bytes of key + headers + value", nil},
		{"epoch", "u32", "", "of the partition: rises when a suffix was lost", nil},
		{"start", "u64", "", "first retained offset", nil},
		{"end", "u64", "", "the offset after the last visible one", nil}}},
	{"Settings", "topic settings; an omitted setting keeps its value or default", []MessageField{
		{"items", "list", "", "", []MessageField{
			{"id", "u16", "setting", "", nil},
			{"value", "u64", "", "", nil}}}}},
	{"TopicDefinition", "settings and labels of a topic, which change in one step; TOPIC_DEFINE creates the topic", []MessageField{
		{"settings", "settings", "", "TOPIC_REDEFINE refuses partitions", nil},
		{"remove", "list", "", "", []MessageField{
			{"label", "str", "", "", nil}}},
		{"set", "list", "", "sorted by label, with the limits of a queue's labels", []MessageField{
			{"label", "str", "", "", nil},
			{"value", "str", "", "", nil}}}}},
	{"TopicLabelsReply", "the labels of a topic, which the broker stores and does not interpret", []MessageField{
		{"defaults", "settings", "", "that the answering node gives a new topic", nil},
		{"labels", "list", "", "sorted by label", []MessageField{
			{"label", "str", "", "", nil},
			{"value", "str", "", "", nil}}}}},
	{"ReplicaPage", "the topic in the key, or a page of the topics that the user may describe", []MessageField{
		{"more", "u8", "bool", "another page follows", nil},
		{"topics", "list", "", "sorted by name", []MessageField{
			{"name", "str", "", "", nil},
			{"id", "u64", "", "", nil},
			{"partitions", "list", "", "in partition order", []MessageField{
				{"replicas", "u8", "", "that it should have", nil},
				{"up", "u8", "", "those on reachable nodes", nil},
				{"inSync", "u8", "", "up to 5 s old; 0 = it has no leader and cannot elect one", nil}}}}}}},
	{"TopicInfo", "a topic and its partitions", []MessageField{
		{"name", "str", "", "", nil},
		{"id", "u64", "", "never reused: a recreated topic has a new one", nil},
		{"settings", "settings", "", "", nil},
		{"partitions", "list", "", "in partition order", []MessageField{
			{"state", "u8", "partition state", "", nil},
			{"epoch", "u32", "", "", nil},
			{"start", "u64", "", "first retained offset", nil},
			{"end", "u64", "", "visible end", nil},
			{"durable", "u64", "", "durable end", nil},
			{"bytes", "u64", "", "of retained log", nil},
			{"segments", "u32", "", "", nil},
			{"newest", "u64", "time", "append time of the newest frame; 0 = empty", nil}}},
		{"holds", "list", "", "what held back retention or compaction in its last round, by partition", []MessageField{
			{"partition", "u32", "", "", nil},
			{"by", "u8", "held by", "", nil},
			{"subscription", "str", "", "the slowest one; empty = delayed messages", nil},
			{"offset", "u64", "", "its oldest unsettled message; for delayed messages, a ticket", nil},
			{"since", "u64", "time", "when that was appended; 0 = unknown", nil},
			{"bytes", "u64", "", "that retention would otherwise remove, or that compaction skips", nil},
			{"delayed", "u64", "", "delayed batches among them", nil},
			{"consumers", "u32", "", "of the queue in that partition", nil}}},
		{"archived", "u32", "", "archived segments of all partitions", nil},
		{"archivedBytes", "u64", "", "of those segments", nil}}},
	{"TopicList", "requests a page of topics, sorted by name", []MessageField{
		{"after", "str", "", "names after this one; empty = from the first", nil},
		{"limit", "u32", "", "maximum items; 0 = a full page", nil}}},
	{"TopicListReply", "one page; it can be short even if more follow", []MessageField{
		{"more", "u8", "bool", "another page follows", nil},
		{"items", "list", "", "", []MessageField{
			{"name", "str", "", "", nil},
			{"id", "u64", "", "", nil},
			{"partitions", "u32", "", "", nil},
			{"bytes", "u64", "", "of retained log", nil},
			{"records", "u64", "", "retained offsets", nil}}}}},
	{"TopicCompact", "starts key compaction of partitions of the topic in the key", []MessageField{
		{"partition", "u32", "", "2^32 − 1 = all", nil}}},
	{"TopicTrim", "removes whole segments before a position", []MessageField{
		{"partition", "u32", "", "2^32 − 1 = all", nil},
		{"to", "position", "", "the segment that contains it is kept", nil}}},
	{"CleanupReply", "the result of a trim or a purge, or of the last finished compaction", []MessageField{
		{"items", "list", "", "", []MessageField{
			{"partition", "u32", "", "", nil},
			{"status", "u16", "code", "of this partition, or of its last compaction", nil},
			{"state", "u8", "cleanup state", "", nil},
			{"start", "u64", "", "first retained offset; for a trim, in the log or its archive", nil},
			{"bytes", "u64", "", "of retained log", nil},
			{"dirty", "u64", "", "bytes of sealed segments that were never compacted", nil},
			{"sealed", "u64", "", "bytes of sealed segments", nil},
			{"runs", "u32", "", "compactions finished since the broker started", nil},
			{"records", "u64", "", "removed by the last one; for a trim, the offsets removed from the log and its archive; for a purge, the messages settled", nil},
			{"freed", "u64", "", "bytes", nil}}}}},
	{"Offsets", "resolves positions in partitions of the topic in the key", []MessageField{
		{"items", "list", "", "", []MessageField{
			{"partition", "u32", "", "", nil},
			{"position", "position", "", "", nil}}}}},
	{"OffsetsReply", "results in the order of the request", []MessageField{
		{"items", "list", "", "", []MessageField{
			{"partition", "u32", "", "", nil},
			{"status", "u16", "code", "of this partition; the offsets are 0 when it is not OK", nil},
			{"offset", "u64", "", "the resolved position", nil},
			{"start", "u64", "", "first retained offset", nil},
			{"end", "u64", "", "visible end", nil},
			{"durable", "u64", "", "durable end", nil},
			{"epoch", "u32", "", "", nil}}}}},
	{"Subscribe", "starts delivery of one partition to the client", []MessageField{
		{"subscription", "u32", "", "chosen by the client, unique on the connection", nil},
		{"flags", "u16", "subscribe flags", "", nil},
		{"from", "position", "", "", nil},
		{"hasTo", "u8", "bool", "whether the field to is set", nil},
		{"to", "position", "", "resolved once, at the start; delivery stops before it", nil},
		{"credit", "u64", "", "bytes that the broker may send before the first CREDIT", nil}}},
	{"SubscribeReply", "the resolved positions", []MessageField{
		{"start", "u64", "", "first requested offset; the first frame may begin before it", nil},
		{"stop", "u64", "stop", "delivery stops before this offset; 2^64 − 1 = never", nil},
		{"end", "u64", "", "current high watermark", nil},
		{"epoch", "u32", "", "", nil}}},
	{"Unsubscribe", "ends a subscription; no DELIVER for it follows the response", []MessageField{
		{"subscription", "u32", "", "", nil}}},
	{"Stats", "the broker's counters by name", []MessageField{
		{"items", "list", "", "", []MessageField{
			{"name", "str", "", "", nil},
			{"value", "u64", "", "", nil}}}}},
	{"GroupOffsets", "body of an OFFSET control record", []MessageField{
		{"positions", "list", "", "", []MessageField{
			{"group", "str", "", "", nil},
			{"offset", "u64", "", "the group's next offset to read", nil},
			{"epoch", "u32", "", "owner epoch; 0 if the partition has no owner", nil}}}}},
	{"GroupHeld", "a list entry with partitions of one topic", []MessageField{
		{"topic", "str", "", "", nil},
		{"items", "list", "", "", []MessageField{{"partition", "u32", "", "", nil}, {"epoch", "u32", "", "owner epoch", nil}}}}},
	{"GroupAssigned", "partitions of one topic that are assigned to a member", []MessageField{
		{"topic", "str", "", "", nil},
		{"items", "list", "", "", []MessageField{{"partition", "u32", "", "", nil}, {"epoch", "u32", "", "for GROUP_SUBSCRIBE and COMMIT", nil}, {"committed", "u64", "page", "the group's next offset to read; 2^64 − 1 = never committed", nil}}}}},
	{"GroupJoin", "joins or rejoins the group in the key", []MessageField{
		{"flags", "u16", "join flags", "", nil},
		{"member", "u64", "", "chosen at random by the client and kept across connections; neither 0 nor 2^64 − 1", nil},
		{"sessionMillis", "u32", "", "the member is removed after this much silence; 0 = the broker's default", nil},
		{"instance", "str", "", "static membership: a name kept across restarts of the process; empty = none; at most 200 bytes", nil},
		{"client", "str", "", "for display; at most 200 bytes", nil},
		{"topics", "list", "", "that the member subscribes to", []MessageField{{"topic", "str", "", "", nil}}},
		{"held", "list", "", "the partitions that the member believes it owns, including revoked ones that it has not released", []MessageField{{"groupheld", "groupheld", "", "", nil}}}}},
	{"GroupPush", "every successful response to GROUP_JOIN: the first has sequence 0 and empty lists, and the others change the member's assignment", []MessageField{
		{"sequence", "u64", "", "1, 2, … within this GROUP_JOIN", nil},
		{"epoch", "u64", "", "the number of target assignments computed so far", nil},
		{"sessionMillis", "u32", "", "the member is removed after this much silence", nil},
		{"heartbeatMillis", "u32", "", "the interval of GROUP_HEARTBEAT", nil},
		{"graceMillis", "u32", "", "after a revoke: time to finish or abandon current work before committing and releasing", nil},
		{"handoffMillis", "u32", "", "after a revoke: time until the partition is reassigned anyway", nil},
		{"lost", "list", "", "drop at once if held under this epoch; no release is needed, and commits are refused", []MessageField{{"groupheld", "groupheld", "", "", nil}}},
		{"revoke", "list", "", "stop, finish or abandon, COMMIT, then GROUP_RELEASED", []MessageField{{"groupheld", "groupheld", "", "", nil}}},
		{"assign", "list", "", "GROUP_SUBSCRIBE from committed, under the epoch", []MessageField{{"groupassigned", "groupassigned", "", "", nil}}}}},
	{"GroupHeartbeat", "keeps a membership alive", []MessageField{
		{"member", "u64", "", "", nil},
		{"sequence", "u64", "", "of the last GroupPush applied; 0 = none since GROUP_JOIN", nil},
		{"told", "u8", "bool", "held is complete", nil},
		{"held", "list", "", "the partitions that the member owns, including revoked ones that it has not released", []MessageField{{"groupheld", "groupheld", "", "", nil}}}}},
	{"GroupReleased", "the member has stopped reading revoked partitions, and its commits were answered", []MessageField{
		{"member", "u64", "", "", nil},
		{"items", "list", "", "", []MessageField{{"groupheld", "groupheld", "", "", nil}}}}},
	{"GroupSubscribe", "SUBSCRIBE under an owner epoch", []MessageField{
		{"group", "str", "", "", nil},
		{"epoch", "u32", "", "0 = no membership, allowed while the group has no OWNER record in the partition", nil},
		{"subscribe", "subscribe", "", "", nil}}},
	{"Commit", "stores a group's offsets in partitions of the topic in the key; each item succeeds or fails independently", []MessageField{
		{"group", "str", "", "", nil},
		{"items", "list", "", "at most 1,000", []MessageField{{"partition", "u32", "", "", nil}, {"epoch", "u32", "", "of the newest OWNER record; 0 = no membership", nil}, {"offset", "u64", "", "the group's next offset to read", nil}}}}},
	{"Committed", "requests a group's committed offsets in partitions of the topic in the key", []MessageField{
		{"group", "str", "", "", nil},
		{"partitions", "list", "", "none = all", []MessageField{{"partition", "u32", "", "", nil}}}}},
	{"CommittedReply", "results in the order of the request", []MessageField{
		{"items", "list", "", "", []MessageField{{"partition", "u32", "", "", nil}, {"epoch", "u32", "", "", nil}, {"committed", "u64", "page", "", nil}}}}},
	{"Seek", "moves a group's offsets, even while it runs; all positions are resolved before anything changes", []MessageField{
		{"group", "str", "", "", nil},
		{"flags", "u16", "seek flags", "", nil},
		{"items", "list", "", "", []MessageField{{"partition", "u32", "", "", nil}, {"position", "position", "", "", nil}}}}},
	{"SeekReply", "the group's old and new offsets", []MessageField{
		{"items", "list", "", "", []MessageField{{"partition", "u32", "", "", nil}, {"before", "u64", "page", "2^64 − 1 = never committed", nil}, {"after", "u64", "", "", nil}}}}},
	{"GroupSummary", "one group in a list", []MessageField{
		{"name", "str", "", "", nil},
		{"phase", "u8", "group phase", "", nil},
		{"members", "u32", "", "including disconnected ones that may return", nil},
		{"topics", "u32", "", "that members subscribe to", nil},
		{"partitions", "u32", "", "of those topics", nil},
		{"epoch", "u64", "", "target assignments computed since the coordinator started", nil}}},
	{"GroupListReply", "one page of the groups that have members or committed offsets", []MessageField{
		{"more", "u8", "bool", "another page follows", nil},
		{"items", "list", "", "", []MessageField{{"groupsummary", "groupsummary", "", "", nil}}}}},
	{"GroupDescribe", "requests a page of the members, then of the partitions, of the group in the key", []MessageField{
		{"member", "u64", "", "members after this number; 2^64 − 1 = none, only partitions", nil},
		{"topic", "str", "", "partitions starting at this topic and partition; empty = from the first", nil},
		{"partition", "u32", "", "", nil},
		{"limit", "u32", "", "items; 0 = as many as fit", nil}}},
	{"GroupInfo", "one page of a group; counts are since the coordinator started", []MessageField{
		{"groupsummary", "groupsummary", "", "", nil},
		{"targets", "u64", "", "", nil},
		{"moves", "u64", "", "", nil},
		{"granted", "u64", "", "", nil},
		{"forced", "u64", "", "", nil},
		{"failed", "u64", "", "", nil},
		{"expired", "u64", "", "", nil},
		{"more", "u8", "bool", "request again after the last member or the last partition", nil},
		{"members", "list", "", "", []MessageField{{"member", "u64", "", "", nil}, {"instance", "str", "", "", nil}, {"client", "str", "", "", nil}, {"phase", "u8", "group phase", "", nil}, {"since", "u64", "time", "", nil}, {"deadline", "u64", "time", "when the member is removed unless it sends something", nil}, {"sessionMillis", "u32", "", "the member is removed after this much silence", nil}, {"quietMillis", "u32", "", "since its last request", nil}, {"owned", "u32", "", "partitions", nil}, {"topics", "u32", "", "", nil}}},
		{"partitions", "list", "", "", []MessageField{{"topic", "str", "", "", nil}, {"partition", "u32", "", "", nil}, {"epoch", "u32", "", "", nil}, {"owner", "u64", "", "the current owner; 0 = none", nil}, {"target", "u64", "", "the intended owner", nil},
			{"moving", "u8", "bool", "", nil}, {"committed", "u64", "page", "", nil}, {"end", "u64", "", "visible end", nil}, {"lag", "u64", "", "records", nil}, {"lagMillis", "u64", "page", "by append times; 2^64 − 1 = unknown", nil}}}}},
	{"GroupDeleted", "the response to GROUP_DELETE", []MessageField{
		{"partitions", "u32", "", "from which the group was deleted; 0 = none", nil}}},
	{"OwnerRecord", "body of an OWNER control record", []MessageField{
		{"group", "str", "", "", nil},
		{"member", "u64", "", "0 = none", nil},
		{"epoch", "u32", "", "", nil},
		{"instance", "str", "", "", nil}}},
	{"SubscriptionSpec", "the definition of a queue", []MessageField{
		{"kind", "u8", "subscription kind", "", nil},
		{"name", "str", "", "same rules as group names", nil},
		{"from", "position", "", "the start position, resolved once per partition at creation", nil},
		{"settings", "settings", "", "queue settings; an omitted setting has its default", nil},
		{"deadLetter", "str", "", "its dead-letter topic; empty = the topic's name plus .dlq; - = none. With the feature filters, a zero byte and the queue's filter may follow; in a request, the filter - means none", nil}}},
	{"QueueSubscribe", "makes the connection a consumer of a queue in the handle's partition; a missing queue is created unless a flag forbids it", []MessageField{
		{"subscription", "u32", "", "chosen by the client; unique on the connection, also among those of SUBSCRIBE", nil},
		{"flags", "u16", "queue flags", "", nil},
		{"consumer", "u64", "", "chosen at random by the consumer and kept across connections; not 0", nil},
		{"holder", "str", "", "the consumer's display name; at most 200 bytes, no control characters", nil},
		{"credit", "u32", "", "messages that the broker may deliver before the first CREDIT", nil},
		{"subscriptionspec", "subscriptionspec", "", "the definition to create it with; for an existing queue, the name selects it", nil}}},
	{"PoolSubscribe", "QueueSubscribe for a consumer that shares its credit among partitions: each CREDIT is a request, answered by runs and then a PoolStatus. The broker gives back, without counting the attempt, all that it leased to the consumer from lease and offset on, and ends the consumer's pool subscriptions with lower numbers", []MessageField{
		{"queuesubscribe", "queuesubscribe", "", "with credit 0 and no flag but noCreate", nil},
		{"lease", "u64", "", "of the last message that the consumer started in this partition; 0 = none", nil},
		{"offset", "u64", "", "after that message", nil}}},
	{"PoolStatus", "how many messages of each lane a pool subscription could lease; the payload of a DELIVER with the flag status", []MessageField{
		{"poolFlags", "u8", "pool flags", "", nil},
		{"critical", "u32", "", "", nil},
		{"high", "u32", "", "", nil},
		{"normal", "u32", "", "", nil},
		{"low", "u32", "", "", nil},
		{"background", "u32", "", "", nil}}},
	{"QueueSubscribeReply", "the subscription that the consumer joined", []MessageField{
		{"generation", "u32", "", "of the queue", nil},
		{"visibilityMillis", "u32", "", "of a lease, from its delivery", nil},
		{"created", "u8", "bool", "the queue was created by this request", nil},
		{"resumed", "u32", "", "messages that the consumer still holds from an earlier connection", nil},
		{"end", "u64", "", "visible end of the partition", nil},
		{"epoch", "u32", "", "", nil}}},
	{"Grant", "one lease: a range of messages delivered together to one consumer; an entry of a lease table, which has no count or padding", []MessageField{
		{"lease", "u64", "", "its id, for SETTLE", nil},
		{"base", "u64", "", "first offset", nil},
		{"records", "u32", "", "number of offsets; not 0", nil},
		{"attempt", "u16", "", "1 = first delivery", nil}}},
	{"Settle", "settles messages that the consumer has leased; each item applies to all of its messages or none", []MessageField{
		{"subscription", "u32", "", "of QUEUE_SUBSCRIBE", nil},
		{"items", "list", "", "at most 1,000", []MessageField{
			{"verb", "u8", "settle verb", "", nil},
			{"lease", "u64", "", "from the lease table", nil},
			{"base", "u64", "", "first offset", nil},
			{"records", "u32", "", "number of messages; 0, only with extend, means the rest of the lease", nil},
			{"millis", "u32", "pause", "for nack and extend; a nack with 2^32 − 1 uses the queue's backoff", nil},
			{"reason", "str", "", "for nack and dead: the error; at most 1,024 bytes", nil}}}}},
	{"SettleReply", "the items that were refused; all others took effect", []MessageField{
		{"items", "list", "", "", []MessageField{
			{"item", "u32", "", "its index in the request, from 0", nil},
			{"status", "u16", "code", "", nil},
			{"detail", "str", "", "for the first 50 items; empty for the rest", nil}}}}},
	{"Peek", "lists a queue's unsettled messages in a partition without changing them", []MessageField{
		{"partition", "u32", "", "", nil},
		{"name", "str", "", "of the queue", nil},
		{"state", "u8", "message state", "only messages in this state", nil},
		{"from", "u64", "", "first offset to list", nil},
		{"limit", "u32", "", "maximum items; 0 = a full page", nil}}},
	{"PeekReply", "one page", []MessageField{
		{"next", "u64", "page", "the value of from for the next page; 2^64 − 1 = none", nil},
		{"items", "list", "", "", []MessageField{
			{"offset", "u64", "", "", nil},
			{"state", "u8", "message state", "", nil},
			{"attempts", "u16", "", "deliveries so far", nil},
			{"at", "u64", "time", "leased: deadline; retrying: next attempt", nil},
			{"lease", "u64", "", "leased: the lease id", nil},
			{"holder", "str", "", "leased: the consumer", nil}}}}},
	{"OtherReaders", "asks who else reads a partition of the topic in the key; any right on the topic allows it", []MessageField{
		{"partition", "u32", "", "", nil},
		{"name", "str", "", "the caller's subscription, which is left out, as is dead-letters", nil}}},
	{"OtherReadersReply", "one reader of each kind; empty = none, ? = the caller may not describe it", []MessageField{
		{"subscription", "str", "", "", nil},
		{"group", "str", "", "a consumer group that has owned the partition or has a position in it", nil}}},
	{"JobLookup", "names a job in a queue of the topic in the key, by the first of offset, ticket and id that it has", []MessageField{
		{"partition", "u32", "", "", nil},
		{"name", "str", "", "of the queue", nil},
		{"offset", "u64", "", "2^64 − 1 = none", nil},
		{"ticket", "u64", "", "0 = none", nil},
		{"id", "str", "", "a message ID; with a ticket, it chooses among the messages of the batch", nil},
		{"topicID", "u64", "", "UNKNOWN_JOB if the topic has another id; 0 = any", nil}}},
	{"JobStatus", "what has become of a job", []MessageField{
		{"offset", "u64", "", "2^64 − 1 if it is delayed or cancelled", nil},
		{"ticket", "u64", "", "0 unless it was found through its ticket", nil},
		{"state", "u8", "message state", "", nil},
		{"attempts", "u16", "", "deliveries that counted", nil},
		{"at", "u64", "time", "the next attempt, the end of the lease, or the end of the job; 0 = none", nil},
		{"holder", "str", "", "leased: the consumer", nil},
		{"error", "str", "", "of the last failure, at most 256 bytes", nil},
		{"result", "str", "", "of its ack", nil},
		{"topicID", "u64", "", "the id of the topic", nil}}},
	{"JobLookups", "names jobs as JobLookup does", []MessageField{
		{"partition", "u32", "", "", nil},
		{"name", "str", "", "of the queue", nil},
		{"topicID", "u64", "", "UNKNOWN_JOB if the topic has another id; 0 = any", nil},
		{"search", "u8", "", "flags. 1: look for a task's forgotten id around its time, and for any among the unfinished jobs; 2: look for a task's id, and only close to an id's time; 4: follow redrives; 8: follow replacements; 16: last of all, look for a UUID of version 7 around its time; 32: follow flows; 64: add details; 128: add the type and parent of a single job. Release 0.5.0 takes any flag for 1", nil},
		{"jobs", "list", "", "at most 32", []MessageField{
			{"offset", "u64", "", "", nil},
			{"ticket", "u64", "", "", nil},
			{"id", "str", "", "", nil}}}}},
	{"JobFindings", "one item for each job, with the fields of JobStatus. If the request asked for details, those of JobPartsPage follow for each job", []MessageField{
		{"jobs", "list", "", "", []MessageField{
			{"code", "u16", "code", "unless it is OK, error has the detail", nil},
			{"offset", "u64", "", "", nil},
			{"ticket", "u64", "", "", nil},
			{"state", "u8", "message state", "", nil},
			{"attempts", "u16", "", "", nil},
			{"at", "u64", "time", "", nil},
			{"holder", "str", "", "", nil},
			{"error", "str", "", "", nil},
			{"result", "str", "", "", nil},
			{"topicID", "u64", "", "", nil},
			{"resultError", "str", "", "why its ack has no result", nil},
			{"expiryMillis", "u32", "", "when to ask again, because the job may have expired; 0 = never", nil},
			{"supersededBy", "u64", "", "the offset of the job that replaced it; 0 = none", nil}}}}},
	{"JobFind", "asks for the last message that a transaction has stored in a partition", []MessageField{
		{"partition", "u32", "", "", nil},
		{"name", "str", "", "of the queue", nil},
		{"topicID", "u64", "", "UNKNOWN_JOB if the topic has another id; 0 = any", nil},
		{"sourceTopic", "u64", "", "its id", nil},
		{"sourcePartition", "u32", "", "", nil},
		{"serial", "u64", "", "", nil}}},
	{"JobPosition", "where a job is", []MessageField{
		{"offset", "u64", "", "2^64 − 1 if it was delayed", nil},
		{"ticket", "u64", "", "", nil}}},
	{"JobParts", "asks for the parts of a batch", []MessageField{
		{"partition", "u32", "", "", nil},
		{"name", "str", "", "of the queue", nil},
		{"topicID", "u64", "", "UNKNOWN_JOB if the topic has another id; 0 = any", nil},
		{"offset", "u64", "", "of its callback, or of the job that returned it", nil},
		{"returned", "u8", "bool", "for a callback too, the batch that the job has returned", nil},
		{"skip", "u32", "", "", nil},
		{"limit", "u32", "", "", nil}}},
	{"JobPartsPage", "the fields of JobFindings for each part, and then its details", []MessageField{
		{"total", "u32", "", "", nil},
		{"parts", "list", "", "at most 400", []MessageField{
			{"code", "u16", "code", "", nil},
			{"offset", "u64", "", "", nil},
			{"ticket", "u64", "", "", nil},
			{"state", "u8", "message state", "", nil},
			{"attempts", "u16", "", "", nil},
			{"at", "u64", "time", "", nil},
			{"holder", "str", "", "", nil},
			{"error", "str", "", "", nil},
			{"result", "str", "", "", nil},
			{"topicID", "u64", "", "", nil},
			{"resultError", "str", "", "", nil},
			{"expiryMillis", "u32", "", "", nil},
			{"supersededBy", "u64", "", "", nil},
			{"flags", "u8", "", "1: it has continued; 2: with a batch; 4: which was cancelled; 8: the lookup has followed a flow to it; 16: it has passed a batch with dead steps that is not cancelled", nil},
			{"progress", "str", "", "", nil},
			{"resultIndex", "u64", "", "for JOB_RESULT; 0 = it has no large result", nil},
			{"resultBytes", "u32", "", "", nil},
			{"parts", "u32", "", "of its batch", nil},
			{"partsEnded", "u32", "", "", nil},
			{"type", "str", "", "", nil},
			{"parent", "str", "", "", nil},
			{"nextTopic", "str", "", "of the job that continues it; empty until that is stored", nil},
			{"nextPartition", "u32", "", "", nil},
			{"nextName", "str", "", "", nil},
			{"nextTopicID", "u64", "", "", nil},
			{"nextOffset", "u64", "", "2^64 − 1 with a ticket, or if JOB_FIND has the position", nil},
			{"nextTicket", "u64", "", "", nil},
			{"sourceTopic", "u64", "", "for JOB_FIND", nil},
			{"sourcePartition", "u32", "", "", nil},
			{"serial", "u64", "", "", nil}}}}},
	{"JobFlows", "asks for the flows that have unfinished steps in a partition of a queue, oldest first", []MessageField{
		{"partition", "u32", "", "", nil},
		{"name", "str", "", "of the queue", nil},
		{"afterAt", "u64", "time", "with the next three: the first job of the last flow of the previous page; 0 for the first page", nil},
		{"afterTopicID", "u64", "", "", nil},
		{"afterPartition", "u32", "", "", nil},
		{"afterOffset", "u64", "", "", nil},
		{"limit", "u32", "", "1 to 100", nil}}},
	{"JobFlowsPage", "a flow with steps in several partitions is in the page of each", []MessageField{
		{"more", "u8", "bool", "", nil},
		{"flows", "list", "", "at most 100", []MessageField{
			{"firstAt", "u64", "time", "when its first job was published", nil},
			{"firstTopicID", "u64", "", "", nil},
			{"firstPartition", "u32", "", "", nil},
			{"firstOffset", "u64", "", "", nil},
			{"firstTopic", "str", "", "", nil},
			{"depth", "u64", "", "the most jobs that have led to one of its steps", nil},
			{"jobs", "u64", "", "ready, leased and retrying steps", nil},
			{"delayed", "u64", "", "delayed steps", nil},
			{"batches", "u64", "", "callbacks that wait", nil},
			{"offset", "u64", "", "of its current job; 2^64-1 if that is delayed", nil},
			{"ticket", "u64", "", "of that job if it is delayed", nil},
			{"type", "str", "", "of that job", nil}}}}},
	{"JobResultRead", "asks for a page of a large result", []MessageField{
		{"partition", "u32", "", "", nil},
		{"name", "str", "", "of the queue", nil},
		{"topicID", "u64", "", "UNKNOWN_JOB if the topic has another id; 0 = any", nil},
		{"offset", "u64", "", "", nil},
		{"index", "u64", "", "", nil},
		{"from", "u32", "", "the first byte", nil}}},
	{"JobResultPage", "at most 60,000 bytes of a result", []MessageField{
		{"data", "str", "", "", nil}}},
	{"JobWatch", "waits until some job of a queue of the topic in the key ends", []MessageField{
		{"partition", "u32", "", "", nil},
		{"name", "str", "", "of the queue", nil},
		{"topicID", "u64", "", "UNKNOWN_JOB if the topic has another id; 0 = any", nil},
		{"cursor", "u64", "", "from the previous response; 0 = none", nil},
		{"holdMillis", "u32", "", "the longest wait; the broker allows at most 5 s", nil}}},
	{"JobChanges", "says which jobs to look up again", []MessageField{
		{"cursor", "u64", "", "", nil},
		{"missed", "u8", "bool", "the request's cursor is unknown, so any job may have ended", nil},
		{"list", "list", "", "at most 2,048", []MessageField{
			{"kind", "u8", "", "1 = offsets ended, 2 = tickets fired, moved or were cancelled, 3 = offsets were removed", nil},
			{"from", "u64", "", "", nil},
			{"to", "u64", "", "exclusive", nil}}}}},
	{"MessageSelection", "names messages of a queue of the topic in the key. MESSAGE_RETRY changes retrying ones; MESSAGE_DEAD and MESSAGE_PURGE change ready and retrying ones; MESSAGE_CANCEL also changes leased ones", []MessageField{
		{"partition", "u32", "", "", nil},
		{"name", "str", "", "", nil},
		{"offsets", "list", "", "at most 200", []MessageField{
			{"offset", "u64", "", "", nil}}}}},
	{"MessageReport", "one item for each selected offset", []MessageField{
		{"items", "list", "", "", []MessageField{
			{"state", "u8", "message state", "before the request; dead = it waits for its dead letter; any = it is not in the queue", nil},
			{"done", "u8", "bool", "the request changed it", nil},
			{"error", "str", "", "MESSAGE_INSPECT: the first 256 bytes of the reason of its last failed attempt", nil}}}}},
	{"SubscriptionPurge", "settles all unsettled messages of a queue of the topic in the key", []MessageField{
		{"partition", "u32", "", "2^32 − 1 = all", nil},
		{"name", "str", "", "", nil}}},
	{"LabelChange", "removes labels of a queue of the topic in the key, and then sets others", []MessageField{
		{"name", "str", "", "", nil},
		{"removed", "list", "", "", []MessageField{
			{"remove", "str", "", "", nil}}},
		{"set", "list", "", "sorted by label; a queue has at most 128, of 32 KiB together, and a topic 256 KiB", []MessageField{
			{"label", "str", "", "1 to 1,024 bytes of UTF-8", nil},
			{"value", "str", "", "UTF-8", nil}}}}},
	{"RecordTimes", "asks for the timestamps that Kafka clients see in a range of offsets", []MessageField{
		{"partition", "u32", "", "", nil},
		{"from", "u64", "", "", nil},
		{"to", "u64", "", "exclusive; at most the visible end", nil}}},
	{"RecordTimesPage", "the timestamps of up to 4,000 records, or of about 8 MiB of them", []MessageField{
		{"next", "u64", "", "where the next request continues", nil},
		{"items", "list", "", "", []MessageField{
			{"offset", "u64", "", "", nil},
			{"millis", "u64", "", "signed, since 1970: the last header if that is x-time, and otherwise the time of the append", nil}}}}},
	{"Preflight", "checks the caller's rights for a request without executing it; a refusal is that request's DENIED", []MessageField{
		{"requestOpcode", "u16", "", "of a request without a handle; 0 checks nothing", nil},
		{"requestFlags", "u16", "", "of that request", nil},
		{"args", "str", "", "its payload; with that of TOPIC_CREATE or TOPIC_ALTER, the quotas on topics and partitions are checked too", nil}}},
	{"PreflightReply", "the caller has the rights", []MessageField{
		{"level", "u32", "", "the lowest metadata level among the nodes: 1 for release 0.2.0, 2 for 0.3.0, 3 for 0.4.0, 4 for 0.5.0", nil},
		{"topicRights", "u16", "", "the caller's rights on a topic with the key as its name, as in a Rule", nil},
		{"groupRights", "u16", "", "the same for a group", nil},
		{"clusterRights", "u16", "", "the caller's rights on the cluster", nil},
		{"obstacle", "str", "", "why the newest features are refused, such as a held upgrade; empty if they are not", nil}}},
	{"Bind", "limits a request that removes or skips data to what exists now; it needs the rights of that request", []MessageField{
		{"requestOpcode", "u16", "", "0 sets no limit", nil},
		{"requestFlags", "u16", "", "of that request", nil},
		{"args", "str", "", "its payload", nil},
		{"scope", "str", "", "from the reply for an earlier attempt; empty for the first. With the feature attempts, @REQUEST.NUMBER may follow: a random hexadecimal ID of any change, and a decimal number from 0. A higher number keeps the lower ones of that ID from taking effect", nil}}},
	{"BindReply", "what the request may affect", []MessageField{
		{"binding", "u32", "", "the handle to send the request with: once, on this connection, within 10 s; otherwise it gets UNKNOWN_HANDLE", nil},
		{"scope", "str", "", "opaque; valid on every node", nil}}},
	{"LabelsReply", "the labels of a queue, which the broker stores and does not interpret", []MessageField{
		{"created", "u64", "time", "of the queue", nil},
		{"labels", "list", "", "sorted by label", []MessageField{
			{"label", "str", "", "", nil},
			{"value", "str", "", "", nil}}}}},
	{"SubscriptionName", "names a queue of the topic in the key", []MessageField{
		{"name", "str", "", "", nil},
		{"partition", "u32", "", "SUBSCRIPTION_SHOW: the first partition to list", nil}}},
	{"Backlog", "what max_backlog limits: in each partition, the messages that wait for the slowest queue or group", []MessageField{
		{"messages", "u64", "", "sum over the partitions", nil},
		{"share", "u64", "", "the limit of each partition; 0 = none", nil},
		{"full", "u32", "", "partitions that refuse publishes", nil},
		{"partition", "u32", "", "with the largest backlog", nil},
		{"largest", "u64", "", "its backlog", nil},
		{"subscription", "str", "", "whose backlog that is, or empty", nil},
		{"group", "str", "", "likewise; without either, the retained messages count", nil}}},
	{"QueueCounts", "a queue's message counts; accepted = ready + leased + retrying + acked + dead + expired at all times", []MessageField{
		{"accepted", "u64", "", "messages since its start", nil},
		{"ready", "u64", "", "deliverable now", nil},
		{"leased", "u64", "", "held by a consumer", nil},
		{"retrying", "u64", "", "waiting for the next attempt, or to be dead-lettered", nil},
		{"acked", "u64", "", "", nil},
		{"dead", "u64", "", "", nil},
		{"expired", "u64", "", "removed by their time to live or by retention before they were acked", nil}}},
	{"SubscriptionInfo", "a queue with all of its settings", []MessageField{
		{"generation", "u32", "", "never reused in its topic: a recreated queue has a new one", nil},
		{"created", "u64", "time", "", nil},
		{"consumers", "u32", "", "connected now; a consumer of several partitions counts once", nil},
		{"queuecounts", "queuecounts", "", "over all partitions", nil},
		{"subscriptionspec", "subscriptionspec", "", "", nil},
		{"more", "u8", "bool", "more partitions follow", nil},
		{"partitions", "list", "", "from the requested one, at most 256; none in lists", []MessageField{
			{"partition", "u32", "", "", nil},
			{"consumers", "u32", "", "", nil},
			{"start", "u64", "", "its first offset", nil},
			{"floor", "u64", "", "everything below is settled", nil},
			{"end", "u64", "", "visible end", nil},
			{"queuecounts", "queuecounts", "", "", nil}}}}},
	{"SubscriptionList", "requests a page of the queues of the topic in the key, sorted by name", []MessageField{
		{"after", "str", "", "names after this one; empty = from the first", nil},
		{"limit", "u32", "", "maximum items; 0 = a full page", nil}}},
	{"SubscriptionListReply", "one page; it can be short even if more follow", []MessageField{
		{"more", "u8", "bool", "another page follows", nil},
		{"items", "list", "", "", []MessageField{
			{"subscriptioninfo", "subscriptioninfo", "", "", nil}}}}},
	{"ScheduleTicket", "names a scheduled batch of the topic in the key", []MessageField{
		{"partition", "u32", "", "", nil},
		{"index", "u64", "", "from the ACK or a list", nil},
		{"due", "u64", "time", "SCHEDULE_MOVE: the new time; otherwise 0", nil}}},
	{"ScheduleReply", "whether the batch was still waiting, so that the request took effect", []MessageField{
		{"done", "u8", "bool", "", nil}}},
	{"ScheduleList", "requests the scheduled batches of a partition of the topic in the key, in ticket order", []MessageField{
		{"partition", "u32", "", "", nil},
		{"after", "u64", "", "tickets after this one; 0 = from the first", nil},
		{"before", "u64", "time", "only batches due before this time; 0 = all", nil},
		{"limit", "u32", "", "maximum items; 0 = a full page", nil},
		{"flags", "u16", "schedule flags", "", nil}}},
	{"ScheduleListReply", "totals of a partition's scheduled batches, and one page of them", []MessageField{
		{"waiting", "u64", "", "batches", nil},
		{"bytes", "u64", "", "of their frames", nil},
		{"next", "u64", "time", "when the first one is due; 0 = none", nil},
		{"bars", "list", "", "a histogram of due times: past due, within 1 s, 10 s, 1 min, 10 min, 1 h, 1 d, 7 d, later", []MessageField{
			{"bar", "u64", "", "batches", nil}}},
		{"more", "u8", "bool", "another page follows", nil},
		{"items", "list", "", "", []MessageField{
			{"index", "u64", "", "the ticket", nil},
			{"due", "u64", "time", "", nil},
			{"records", "u32", "", "", nil},
			{"size", "u32", "", "bytes of its frame", nil},
			{"lane", "u8", "lane", "", nil},
			{"hasKey", "u8", "bool", "its first record has a key", nil},
			{"key", "str", "", "of the first record, truncated to 256 bytes", nil}}}}},
	{"DelayedPeek", "requests scheduled batches of a partition of the topic in the key, ordered by due time and ticket", []MessageField{
		{"partition", "u32", "", "", nil},
		{"due", "u64", "time", "of the last item of the previous page", nil},
		{"index", "u64", "", "its ticket", nil},
		{"limit", "u32", "", "0 = 100", nil}}},
	{"DelayedRead", "requests the frame of one ticket. The response has one item, whose value is the next 60,000 bytes of the frame, and whose due is 0 if the ticket has fired or was cancelled", []MessageField{
		{"partition", "u32", "", "", nil},
		{"index", "u64", "", "the ticket", nil},
		{"from", "u32", "", "the first byte", nil}}},
	{"DelayedPage", "one page, with the first record of each batch if the user may read the topic", []MessageField{
		{"more", "u8", "bool", "another page follows", nil},
		{"items", "list", "", "", []MessageField{
			{"index", "u64", "", "the ticket", nil},
			{"due", "u64", "time", "", nil},
			{"records", "u32", "", "", nil},
			{"size", "u32", "", "bytes of its frame", nil},
			{"lane", "u8", "lane", "", nil},
			{"hasKey", "u8", "bool", "", nil},
			{"key", "str", "", "truncated to 256 bytes", nil},
			{"hasValue", "u8", "bool", "", nil},
			{"truncated", "u8", "bool", "the key, headers or value are incomplete", nil},
			{"headers", "str", "", "as in a record; empty if they exceed 4,096 bytes", nil},
			{"value", "str", "", "truncated to 4,096 bytes", nil}}}}},
	{"Trace", "requests the history of messages in a partition of the topic in the key", []MessageField{
		{"partition", "u32", "", "", nil},
		{"kind", "u8", "trace kind", "", nil},
		{"offset", "u64", "", "of the message, or a ticket", nil},
		{"name", "str", "", "of a header", nil},
		{"value", "str", "", "of the key or header", nil},
		{"from", "position", "", "where a search by key or header starts", nil},
		{"to", "position", "", "where it ends, exclusive", nil},
		{"limit", "u32", "", "maximum events; 0 = a full page", nil}}},
	{"TraceReply", "events by message and time", []MessageField{
		{"more", "u8", "bool", "the page is incomplete: request again from next", nil},
		{"next", "u64", "", "an offset", nil},
		{"events", "list", "", "", []MessageField{
			{"kind", "u8", "trace event", "", nil},
			{"at", "u64", "time", "append time of the event's record; 0 = unknown", nil},
			{"index", "u64", "", "of that record", nil},
			{"offset", "u64", "", "of the message", nil},
			{"attempt", "u16", "", "", nil},
			{"lease", "u64", "", "its id; FIRED: the ticket", nil},
			{"until", "u64", "time", "depends on kind", nil},
			{"subscription", "str", "", "its name; #n if the queue of generation n was removed", nil},
			{"actor", "str", "", "the consumer, or the program that published", nil},
			{"reason", "str", "", "", nil}}}}},
	{"LeaseRecord", "body of a LEASE control record", []MessageField{
		{"generation", "u32", "", "of the queue", nil},
		{"consumer", "u64", "", "", nil},
		{"holder", "str", "", "", nil},
		{"deadline", "u64", "time", "", nil},
		{"grants", "list", "", "at most 1,000", []MessageField{
			{"grant", "grant", "", "", nil}}}}},
	{"SettleRecord", "body of a SETTLE control record", []MessageField{
		{"generation", "u32", "", "of the queue", nil},
		{"items", "list", "", "", []MessageField{
			{"verb", "u8", "settled verb", "", nil},
			{"lease", "u64", "", "the lease that ended; 0 = not leased", nil},
			{"base", "u64", "", "first offset", nil},
			{"records", "u32", "", "", nil},
			{"attempts", "u16", "", "deliveries so far", nil},
			{"at", "u64", "time", "depends on verb; for dying, an offset", nil},
			{"reason", "str", "", "", nil}}}}},
	{"SubscriptionRecord", "body of a SUBSCRIPTION control record, written to each partition of the topic", []MessageField{
		{"action", "u8", "subscription action", "", nil},
		{"generation", "u32", "", "", nil},
		{"at", "u64", "time", "when it was created", nil},
		{"start", "u64", "", "its first offset in this partition", nil},
		{"subscriptionspec", "subscriptionspec", "", "", nil}}},
	{"ProducerInit", "requests an epoch that fences earlier ones in the handle's partition", []MessageField{
		{"producerID", "u64", "", "0 = allocate a new unique id with epoch 0, valid in every partition", nil},
		{"epoch", "u16", "", "the client's previous epoch; 0 = none; the new one is higher", nil},
		{"claim", "u64", "time", "a unique value near the broker's time when the client started: FENCED if a later claim exists; a retry with the same claim gets the epoch that it was given; 0 = none, then FENCED if a newer epoch exists", nil}}},
	{"ProducerInitReply", "the id and epoch for the following batches, which start with sequence 0", []MessageField{
		{"producerID", "u64", "", "", nil},
		{"epoch", "u16", "", "older ones are FENCED", nil}}},
	{"ProducerClose", "lets the handle's partition forget a producer of epoch 0, all of whose attempts were answered", []MessageField{
		{"producerID", "u64", "", "", nil}}},
	{"ProducerRecord", "body of a PRODUCER control record: older epochs are fenced, and sequences restart at 0; with the key closed, the producer is forgotten instead", []MessageField{
		{"producerID", "u64", "", "", nil},
		{"epoch", "u16", "", "", nil},
		{"claim", "u64", "time", "of the request", nil}}},
	{"CancelRecord", "body of a CANCEL control record", []MessageField{
		{"index", "u64", "", "of the SCHEDULE record", nil},
		{"due", "u64", "time", "the new due time; 0 = cancelled", nil}}},
	{"FilterRecord", "body of a FILTER control record", []MessageField{
		{"generation", "u32", "", "of the queue", nil},
		{"base", "u64", "", "the first examined offset", nil},
		{"records", "u32", "", "", nil},
		{"passed", "str", "", "one bit for each message, from the lowest bit of the first byte on; 0 or absent = filtered", nil}}},
	{"TrimRecord", "body of a TRIM control record", []MessageField{
		{"start", "u64", "", "the first retained offset", nil},
		{"keep", "u64", "", "segments that end before this index are removed", nil},
		{"explicit", "u64", "", "offset of the last TOPIC_TRIM, which also removes from the archive; 0 = none", nil}}},
}, slices.Concat(cronMessages, schemaMessages, accessMessages, operateMessages, transactionalMessages)...)

// MessageByName returns the row with that name, ignoring case, or nil.
func MessageByName(name string) *MessageSpec {
	for i := range Messages {
		if strings.EqualFold(Messages[i].Name, name) {
			return &Messages[i]
		}
	}
	return nil
}

// Layout formats the fields in the notation of the comments: name type | name type | …
func (m *MessageSpec) Layout() string { return layoutOf(m.Fields) }

func layoutOf(fields []MessageField) string {
	parts := make([]string, 0, len(fields))
	for _, f := range fields {
		switch {
		case f.Type == "list":
			parts = append(parts, "count u32 | count × ( "+layoutOf(f.Items)+" )")
		case f.Type == f.Name:
			parts = append(parts, f.Name)
		default:
			parts = append(parts, f.Name+" "+f.Type)
		}
	}
	return strings.Join(parts, " | ")
}

// ArgsOf returns the layout of the payload of a request, nil when it has none.
func ArgsOf(o protocol.Opcode) *MessageSpec {
	if s := o.Spec(); s != nil {
		return messageIn(s.Args)
	}
	return nil
}

// ResultOf returns the layout of the payload of a successful response, nil when it has none.
func ResultOf(o protocol.Opcode) *MessageSpec {
	if s := o.Spec(); s != nil {
		return messageIn(s.Result)
	}
	return nil
}

// BodyOf returns the layout of the body of a control record, nil when it has none or that of a
// DATA frame.
func BodyOf(c protocol.ControlOpcode) *MessageSpec {
	for i := range protocol.Controls {
		if protocol.Controls[i].Opcode == c && protocol.Controls[i].Body != "" {
			return MessageByName(protocol.Controls[i].Body)
		}
	}
	return nil
}

// messageIn finds the message that the words of an opcode's row name, such as
// "key topic, Open".
func messageIn(text string) *MessageSpec {
	for word := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ' ' || r == ',' || r == ';' }) {
		for i := range Messages {
			if Messages[i].Name == word {
				return &Messages[i]
			}
		}
	}
	return nil
}

// DataField is one field of a DATA frame after its key.
type DataField struct {
	Name  string
	Size  int   // bytes
	Flag  uint8 // of the prelude: the flag that announces it; 0 = always there
	Means string
	Text  string
}

// PreludeFields is the table of the prelude, in order.
var PreludeFields = []DataField{
	{"layout", 1, 0, "layout", "low nibble: record layout; high nibble: codec, 0 = none"},
	{"flags", 1, 0, "prelude flags", "which of the following fields are present"},
	{"opcode", 2, 0, "control", "0 = messages, otherwise the kind of control record"},
	{"producerID", 8, protocol.FlagProducer, "", "the batch's producer"},
	{"producerEpoch", 2, protocol.FlagProducer, "", "a newer epoch fences the older ones"},
	{"firstSequence", 4, protocol.FlagProducer, "", "sequence of the first record of the batch; each record takes one, modulo 2^32; with producerID and producerEpoch 0 in a delayed step of a flow, the generation of its queue"},
	{"deliverAt", 8, protocol.FlagDeliverAt, "time", "not visible before; not 0. In a stored opaque frame without a ticket: the timestamp of a legacy producer"},
	{"expireAt", 8, protocol.FlagExpireAt, "time", "queues do not deliver it after this time; not 0, and later than deliverAt if both are present"},
	{"lane", 1, protocol.FlagLane, "lane", "priority, see below; normal if absent"},
	{"ticket", 8, protocol.FlagTicket, "", "index of the SCHEDULE record that the frame was fired from or, in a SCHEDULE record, of the one that it replaces; from 2^63, the number of an occurrence of a recurring schedule; from a client it is refused, except in a redrive run"},
}

// RecordFields is the table of a record's prefix. key, headers and value follow in this order.
var RecordFields = []DataField{
	{"keyLen", 2, 0, "keyLen", "bytes of the key; 65535 = no key"},
	{"headersLen", 2, 0, "", "bytes of all headers"},
	{"valueLen", 4, 0, "valueLen", "bytes of the value; 4294967295 = no value, a tombstone"},
}

// TailFields is the table of the tail, in order. All but check are zero from a client and
// stamped by the broker.
var TailFields = []DataField{
	{"index", 8, 0, "", "ordinal of the frame in its partition's log, from 1"},
	{"term", 4, 0, "", "leadership term; 1 on a standalone broker"},
	{"stampFlags", 4, 0, "stamp flags", "see below"},
	{"settledLag", 4, 0, "lag", "index minus the log's commit index at the append; 4294967295 = at least that much"},
	{"check", 8, 0, "check", "see below"},
}
