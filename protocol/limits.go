package protocol

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/protocol/match"
)

// The limits of version 1. Each is a row of Limits, with its unit and reason.
const (
	MaxFrameUnauthenticated = 4 << 10                 // bytes
	MaxControlFrame         = 64 << 10                // bytes
	MaxMessageBytes         = 50 << 20                // bytes; upper end of max_message_bytes
	DefaultMessageBytes     = 1 << 20                 // bytes
	MaxDataFrame            = MaxMessageBytes + 1<<17 // bytes; message, key, headers, prelude, tail
	MaxKey                  = 64<<10 - 2              // bytes; 65535 announces "no key"
	MaxHeaders              = 64<<10 - 1              // bytes of all headers of a record
	MaxHeaderName           = 255                     // bytes of one header's name
	MaxRecords              = 1 << 20                 // records of one frame
	MaxRunRecords           = 1<<32 - 1               // records of one run
	MaxRun                  = 4 << 20                 // bytes, unless the run is a single frame
	MaxDeliver              = 1 << 20                 // bytes; a single larger frame is delivered alone
	MaxName                 = 200                     // bytes of a topic name
	MaxGroup                = 255                     // bytes of a group name
	MaxPartitions           = 1024                    // partitions of one topic
	MaxConnInflight         = 8 << 20                 // bytes
	MaxInflight             = 256 << 20               // bytes
	MaxHandles              = 10_000                  // open handles of one connection
	MaxSubscriptions        = 4 * MaxPartitions       // subscriptions of one connection, enough to read whole topics
	MaxListItems            = 1_000                   // items of one answer
	MaxControlBody          = MaxControlFrame - 1024  // bytes of the body of a control record
	MaxSegmentBytes         = 4<<30 - 64<<20          // bytes; index positions have 32 bits, and one more frame must fit
)

// LimitSpec is one row of the limit table.
type LimitSpec struct {
	Name   string // the name used in errors
	Value  uint64
	Unit   string
	Reason string
}

// Limits lists every limit of the protocol. If a setting can change one, its reason names the setting.
var Limits = []LimitSpec{
	{"frame_unauthenticated", MaxFrameUnauthenticated, "bytes", "limits the memory that a connection can use before HELLO, and AUTH where required"},
	{"control_frame", MaxControlFrame, "bytes", "requests and responses are small; bulk data uses DATA frames"},
	{"data_frame", MaxDataFrame, "bytes", "hard cap; the topic setting max_message_bytes is the working limit"},
	{"max_message_bytes", DefaultMessageBytes, "bytes", "default of the topic setting; at most 50 MiB"},
	{"key", MaxKey, "bytes", "u16 length; 65535 means no key"},
	{"headers", MaxHeaders, "bytes", "u16 length of all headers of a record"},
	{"header_name", MaxHeaderName, "bytes", "u8 length of the name"},
	{"id", MaxID, "bytes", "of a message ID, which is stored as a header"},
	{"records_per_frame", MaxRecords, "records", "bounds how far one frame moves the offset"},
	{"records_per_run", MaxRunRecords, "records", "an acknowledgement counts them in a u32; only frames with a codec can reach it"},
	{"run", MaxRun, "bytes", "a run is appended whole or not at all, so it is buffered whole; one larger frame may stand alone"},
	{"decompressed", MaxDecompressed, "bytes", "of the records in a compressed frame, and in all compressed frames of a run unless lz4_run applies; a larger batch is sent uncompressed"},
	{"lz4_run", MaxLZ4Run, "bytes", "of the records in all LZ4 frames of a run that has no message IDs, delays or DEFLATE frames, and at most records_per_frame records"},
	{"deliver", MaxDeliver, "bytes", "credit, deadline and fairness are checked again after this many bytes; a larger frame is delivered alone"},
	{"name", MaxName, "bytes", "names become directory names; a final .dlq is not counted"},
	{"group", MaxGroup, "bytes", "u8 length in the legacy protocol"},
	{"partitions_per_topic", MaxPartitions, "partitions", "each partition needs files; use more topics beyond this"},
	{"limits.conn_inflight_bytes", MaxConnInflight, "bytes", "read and not yet appended, per connection; raised to one frame where messages are larger"},
	{"limits.inflight_bytes", MaxInflight, "bytes", "read and not yet appended, all connections"},
	{"limits.handles", MaxHandles, "handles", "per connection"},
	{"limits.subscriptions", MaxSubscriptions, "subscriptions", "per connection"},
	{"list_items", MaxListItems, "items", "longer lists are read in pages"},
	{"holder", MaxHolder, "bytes", "the consumer's name is stored in each lease record"},
	{"reason", MaxReason, "bytes", "the reason of a nack is stored in the log and shown by traces"},
	{"settle_items", MaxSettleItems, "items", "per SETTLE; the response lists the refused ones"},
	{"peek_items", MaxPeekItems, "items", "per page"},
	{"match", match.MaxBytes, "bytes", "of a queue's filter, which is stored with the queue in every partition"},
	{"match_values", match.MaxValues, "values", "of a queue's filter"},
	{"list_subscriptions", MaxListSubscriptions, "items", "per page; fewer if their names are long"},
	{"subscription_partitions", MaxSubscriptionPartitions, "partitions", "per SubscriptionInfo; request further ones by partition number"},
	{"schedule_items", MaxScheduleItems, "items", "per page"},
	{"schedule_key", MaxScheduleKey, "bytes", "of a key in a page; longer keys are truncated"},
	{"cron_schedules", 250_000, "schedules", "recurring schedules of one topic; they are kept in memory and in checkpoints"},
	{"cron_message", 16 << 10, "bytes", "key, headers and value of a recurring schedule"},
	{"cron_expression", 512, "bytes", "of a cron expression, and of the name of its zone"},
	{"cron_times", 100, "items", "upcoming occurrences in the description of a recurring schedule"},
	{"schema_bytes", 60 << 10, "bytes", "of a topic's schema without white space; it travels in one control frame"},
	{"schema_versions", 10, "versions", "of a topic's schema; beyond it, the oldest is forgotten"},
	{"schema_bytes_cluster", 16 << 20, "bytes", "of all versions of all schemas of a cluster; they are part of its metadata"},
	{"trace_events", MaxTraceEvents, "events", "per page; fewer if their texts are long"},
	{"member_topics", MaxGroupTopics, "topics", "per group member"},
	{"group_topics", MaxGroupTopicsInParts, "topics", "per group, and per member that joins in several parts"},
	{"group_held", MaxGroupHeld, "partitions", "that a member lists as held; a heartbeat may omit them"},
	{"group_push", MaxGroupPush, "partitions", "per list in a push; the rest follow in further pushes"},
	{"group_items", MaxGroupItems, "items", "per page; fewer if their names are long"},
	{"session_min", MinSession, "ms", "that a group member may request"},
	{"session_max", MaxSession, "ms", "that a group member may request"},
	{"producers", MaxProducers, "producers", "tracked per partition; beyond it, the one idle longest is displaced, or new ones get THROTTLED if all have published within a minute and not closed"},
	{"producer_batches", RememberedBatches, "batches", "tracked per producer and partition, at least; this many may be in flight"},
	{"transaction_timeout", 3_600_000, "ms", "that a transactional producer may request, unless transactions.max_timeout is changed; an open transaction delays the readers of its partitions"},
	{"transaction_partitions", 4096, "partitions", "of one transaction of a transactional producer"},
	{"transaction_open_partitions", 1 << 17, "partitions", "of all open transactions of one of the 8 coordinators; further ones get THROTTLED, or QUOTA if their transaction has some already"},
	{"transactional_ids", 1 << 15, "IDs", "of one of the 8 coordinators; beyond it or a user's share of it, an idle one is forgotten, or new ones get QUOTA if all were used within an hour"},
	{"user_name", 255, "bytes", "of a user name"},
	{"users", 10_000, "users", "all are kept in memory, and rewritten together on each change"},
	{"tokens", 16, "tokens", "per user"},
	{"rules", 50_000, "rules", "as for users"},
	{"pattern", MaxGroup, "bytes", "of the name in a rule; equal to the longest topic or group name"},
	{"delay", uint64(MaxDelay / time.Millisecond), "ms", "from now to deliverAt; ten years of 365 days"},
}

// ValidTopic checks a topic name: 1 to 200 of A–Z a–z 0–9 . _ -, and neither "." nor "..".
// A name that ends in DeadLetterSuffix may be longer by that suffix, so that every topic can have its dead-letter topic.
// ValidClientTopic also refuses reserved names.
func ValidTopic(name string) error {
	if name == "" {
		return &Error{Code: BadName, Detail: "topic name is empty"}
	}
	if len(strings.TrimSuffix(name, DeadLetterSuffix)) > MaxName {
		return &Error{Code: BadName, Detail: fmt.Sprintf("topic name has %d bytes", len(name)),
			Actual: uint64(len(name)), Limit: MaxName, Setting: "name"}
	}
	if name == "." || name == ".." {
		return &Error{Code: BadName, Detail: "topic name " + strconv.Quote(name) + " is reserved for directories"}
	}
	for i := range len(name) {
		c := name[i]
		if c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || c == '.' || c == '_' || c == '-' {
			continue
		}
		return &Error{Code: BadName, Detail: fmt.Sprintf("topic name %q has byte 0x%02x at %d; only A-Z a-z 0-9 . _ - are allowed", name, c, i)}
	}
	return nil
}

// reservedPrefix begins the names that are kept for the broker's own topics.
const reservedPrefix = "_millrace"

// ValidClientTopic is ValidTopic for names from a client. It also refuses the prefix _millrace, and the names of
// Kafka's internal topics, whose records Kafka's tools would misread.
func ValidClientTopic(name string) error {
	if err := ValidTopic(name); err != nil {
		return err
	}
	switch name {
	case "__consumer_offsets", "__transaction_state", "__share_group_state", "__cluster_metadata":
		return &Error{Code: BadName, Detail: fmt.Sprintf("topic name %q is reserved: it is an internal topic of Kafka", name)}
	}
	if strings.HasPrefix(name, reservedPrefix) {
		return &Error{Code: BadName, Detail: fmt.Sprintf("topic name %q starts with %s, which is reserved for the broker", name, reservedPrefix)}
	}
	return nil
}

// ValidGroup checks a group name: 1 to 255 bytes, no control characters. It never becomes part
// of a path.
func ValidGroup(name string) error {
	if name == "" {
		return &Error{Code: BadName, Detail: "group name is empty"}
	}
	if len(name) > MaxGroup {
		return &Error{Code: BadName, Detail: fmt.Sprintf("group name has %d bytes", len(name)),
			Actual: uint64(len(name)), Limit: MaxGroup, Setting: "group"}
	}
	for i := range len(name) {
		if name[i] < 0x20 || name[i] == 0x7F {
			return &Error{Code: BadName, Detail: fmt.Sprintf("group name %q has a control character at %d", name, i)}
		}
	}
	return nil
}

func itoa(v uint64) string { return strconv.FormatUint(v, 10) }

// enumName returns names[v], or "kind(v)" for a value without a name.
func enumName[T ~uint8](v T, kind string, names []string) string {
	if int(v) < len(names) && names[v] != "" {
		return names[v]
	}
	return kind + "(" + itoa(uint64(v)) + ")"
}
