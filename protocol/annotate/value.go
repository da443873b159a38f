package annotate

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// ValueSpec names one value of a set, or one bit of a set of flags.
type ValueSpec struct {
	Set   string
	Bit   bool // Value is one bit of flags
	Value uint64
	Name  string
	Text  string
}

// Values is the table of named values in small sets. Opcodes, codes, control records and settings have their own
// tables.
var Values = []ValueSpec{
	{"level", false, uint64(protocol.LevelNone), "none", "never acknowledged"},
	{"level", false, uint64(protocol.LevelWritten), "written", "written to the kernel: survives a broker crash"},
	{"level", false, uint64(protocol.LevelDurable), "durable", "fsynced: survives a power loss"},
	{"level", false, uint64(protocol.LevelQuorum), "quorum", "durable on a majority; the same as durable on a standalone broker"},
	{"level", false, uint64(protocol.LevelTopic), "topic", "requests the topic's floor"},
	{"position kind", false, uint64(protocol.PositionStart), "start", "the first retained offset"},
	{"position kind", false, uint64(protocol.PositionEnd), "end", "the stable offset: the first message of the oldest open transaction, or else after the last visible offset"},
	{"position kind", false, uint64(protocol.PositionOffset), "offset", "value is an offset"},
	{"position kind", false, uint64(protocol.PositionLast), "last", "value offsets before the end, not counting aborted ones, or the start if that is nearer"},
	{"position kind", false, uint64(protocol.PositionTime), "time", "first offset appended at or after value, ns since 1970; the end if none was"},
	{"partition state", false, uint64(protocol.PartitionOK), "ok", "reads and writes"},
	{"partition state", false, uint64(protocol.PartitionReadOnly), "read-only", "reads only; data is missing or damaged"},
	{"partition state", false, uint64(protocol.PartitionFailed), "failed", "the disk failed: reads up to the durable end"},
	{"layout", false, uint64(protocol.LayoutPlain), "plain", "records with key, headers, value"},
	{"layout", false, uint64(protocol.LayoutOpaque), "opaque", "the body is opaque; the key is the frame's key"},
	{"layout", false, uint64(protocol.LayoutSparse), "sparse", "plain after key compaction: each record carries its offset delta"},
	{"layout", false, uint64(protocol.LayoutCompressed), "compressed", "plain records as one DEFLATE stream; the codec is 1"},
	{"layout", false, uint64(protocol.LayoutCompressedSparse), "compressed-sparse", "sparse records as one DEFLATE stream; the codec is 1"},
	{"layout", false, uint64(protocol.LayoutLZ4), "lz4", "plain records as one LZ4 block; the codec is 1"},
	{"layout", false, uint64(protocol.LayoutLZ4Sparse), "lz4-sparse", "sparse records as one LZ4 block; the codec is 1"},
	{"layout", false, uint64(protocol.LayoutKafka), "kafka", "one Kafka record batch, as its producer sent it; the codec is 1"},
	{"prelude flags", true, uint64(protocol.FlagProducer), "producer", "producerID, producerEpoch and firstSequence follow"},
	{"prelude flags", true, uint64(protocol.FlagDeliverAt), "deliverAt", "deliverAt follows"},
	{"prelude flags", true, uint64(protocol.FlagExpireAt), "expireAt", "expireAt follows"},
	{"prelude flags", true, uint64(protocol.FlagLane), "lane", "priority follows"},
	{"prelude flags", true, uint64(protocol.FlagTicket), "ticket", "ticket follows; set by the broker alone, except in a redrive run"},
	{"lane", false, uint64(protocol.LaneCritical), "critical", "highest priority"},
	{"lane", false, uint64(protocol.LaneHigh), "high", ""},
	{"lane", false, uint64(protocol.LaneNormal), "normal", "the default"},
	{"lane", false, uint64(protocol.LaneLow), "low", ""},
	{"lane", false, uint64(protocol.LaneBackground), "background", "lowest priority"},
	{"stamp flags", true, uint64(protocol.StampSegmentStart), "segmentStart", "the first frame of a segment"},
	{"deliver flags", true, uint64(protocol.DeliverEnd), "end", "the run ends at the high watermark: caught up"},
	{"deliver flags", true, uint64(protocol.DeliverDone), "done", "the subscription has ended: its stop position or its one shot was reached"},
	{"deliver flags", true, uint64(protocol.DeliverGaps), "gaps", "compacted: offsets may be missing before its frames and between their records; without this flag that is damage"},
	{"deliver flags", true, uint64(protocol.DeliverLeases), "leases", "the payload is a lease table: concatenated Grants"},
	{"deliver flags", true, uint64(protocol.DeliverStatus), "status", "no run follows, and the payload is a PoolStatus"},
	{"credit flags", true, uint64(protocol.CreditPrefetch), "prefetch", "the messages may wait for a worker: lease none on its last attempt"},
	{"credit flags", true, uint64(protocol.CreditWait), "wait", "do not answer while nothing is ready"},
	{"credit flags", true, uint64(protocol.CreditWatch), "watch", "after the answer, send a PoolStatus when a higher priority becomes ready"},
	{"credit flags", true, uint64(protocol.CreditCancel), "cancel", "not a request: answer one that waits, and pass the turn to another consumer"},
	{"credit flags", true, uint64(protocol.CreditSuspect), "suspect", "a message may be leased for its last attempt after a lost lease, or with the queue flag batches after any failure"},
	{"credit flags", true, uint64(protocol.CreditSkip << protocol.LaneCritical), "skipCritical", "lease nothing of that priority"},
	{"credit flags", true, uint64(protocol.CreditSkip << protocol.LaneHigh), "skipHigh", ""},
	{"credit flags", true, uint64(protocol.CreditSkip << protocol.LaneNormal), "skipNormal", ""},
	{"credit flags", true, uint64(protocol.CreditSkip << protocol.LaneLow), "skipLow", ""},
	{"credit flags", true, uint64(protocol.CreditSkip << protocol.LaneBackground), "skipBackground", ""},
	{"pool flags", true, uint64(protocol.PoolAnswer), "answer", "it ends a request; credit that was not used is void"},
	{"pool flags", true, uint64(protocol.PoolLastAttempt), "lastAttempt", "the request met a message on its last attempt, or near it"},
	{"pool flags", true, uint64(protocol.PoolStrict), "strict", "the queue has strict priorities"},
	{"pool flags", true, uint64(protocol.PoolTurn), "turn", "other consumers were not notified: send a request or cancel; they are notified after 50 ms anyway"},
	{"pool flags", true, uint64(protocol.PoolSuspect), "suspect", "the request met a message that needs the credit flag suspect"},
	{"pool flags", true, uint64(protocol.PoolFair), "fair", "the queue is fair: each count has the waiting keys in its high 16 bits, and the messages in its low 16"},
	{"ack flags", true, uint64(protocol.AckTicket), "ticket", "the run was scheduled: offset is the index of its first SCHEDULE record"},
	{"ack flags", true, uint64(protocol.AckDuplicate), "duplicate", "the records were already stored: nothing was appended, and offset is their original one"},
	{"ack flags", true, uint64(protocol.AckMore), "more", "another ACK of the same run follows"},
	{"ack flags", true, uint64(protocol.AckConflict), "conflict", "the records were not appended: their IDs belong to the messages at offset, which were cancelled or have another key, value or headers"},
	{"ack flags", true, uint64(protocol.AckCancelled), "cancelled", "with conflict: the messages at offset were cancelled, while they were delayed or in a queue"},
	{"ack flags", true, uint64(protocol.AckElsewhere), "elsewhere", "with duplicate or conflict: the earlier messages are in another partition, and the payload has their position"},
	{"subscribe flags", true, uint64(protocol.SubscribeOneShot), "oneShot", "one DELIVER run within the request's timeout, then the subscription ends"},
	{"subscribe flags", true, uint64(protocol.SubscribeHistory), "history", "include the archive: what retention and compaction removed, each range in its most complete version"},
	{"subscribe flags", true, uint64(protocol.SubscribeFollower), "follower", "a node of a cluster that follows the partition serves it from its own replica; needs the feature follower"},
	{"subscribe flags", true, 8, "uncommitted", "deliver up to the visible end, with the messages of open and aborted transactions; needs the feature isolation"},
	{"subscribe flags", true, 16, "ends", "the payload of each DELIVER is the stable offset and the visible end, 8 bytes each; needs the feature isolation"},
	{"subscribe flags", true, uint64(protocol.SubscribeSlices), "slices", "a frame that exceeds the credit may arrive " +
		"as several frames with some of its records, and a later frame may repeat those. The frame at the start is " +
		"not verified first; after damage, subscribe without this flag. Brokers before 0.10 refuse it"},
	{"commit flags", true, uint64(protocol.CommitMonotonic), "monotonic", "an item below the group's position succeeds and leaves the position as it is; needs the feature monotonic"},
	{"offsets flags", true, uint64(protocol.OffsetsHistory), "history", "positions and start refer to the archive followed by the log"},
	{"offsets flags", true, uint64(protocol.OffsetsUnconfirmed), "unconfirmed", "leaders answer without asking a quorum, so one that has just been replaced may report an old end"},
	{"offsets flags", true, 4, "visibleEnd", "end in the reply is the visible end instead of the stable offset"},
	{"offsets flags", true, 8, "uncommitted", "positions count the messages of open and aborted transactions"},
	{"join flags", true, uint64(protocol.GroupPatient), "patient", "partitions move only after the member releases them, or after 5 min"},
	{"join flags", true, uint64(protocol.GroupReturns), "returns", "the member is rejoining: missing topics are waited for, and a newer process keeps the instance name"},
	{"join flags", true, uint64(protocol.GroupRange), "range", "asks for Kafka's assignor range; this flag and the following need metadata level 3"},
	{"join flags", true, uint64(protocol.GroupRoundRobin), "roundrobin", "asks for Kafka's assignor roundrobin"},
	{"join flags", true, uint64(protocol.GroupSticky), "sticky", "asks for even totals, with few moves"},
	{"join flags", true, uint64(protocol.GroupPartial), "partial", "the member's topics and assignor are not known yet, so no partition is taken from its owner"},
	{"join flags", true, uint64(protocol.GroupYields), "yields", "the member will leave when the group can use its custom assignor"},
	{"join flags", true, uint64(protocol.GroupMore), "more", "a further GROUP_JOIN has more topics and held partitions; the one response is an empty push"},
	{"join flags", true, uint64(protocol.GroupContinues), "continues", "continues the connection's last GROUP_JOIN with the flag more"},
	{"join flags", true, uint64(protocol.GroupDetails), "details", "client is a JSON object with the name (client), the member's address (host), the flags of its assignors by preference (assignors), and its time to release a partition in ns (handoff)"},
	{"seek flags", true, uint64(protocol.SeekPreview), "preview", "report the result without changing anything"},
	{"group phase", false, uint64(protocol.GroupEmpty), "empty", "no members"},
	{"group phase", false, uint64(protocol.GroupGathering), "gathering", "a new target assignment is about to be computed"},
	{"group phase", false, uint64(protocol.GroupReconciling), "reconciling", "partitions are being moved"},
	{"group phase", false, uint64(protocol.GroupStable), "stable", "every member has its target assignment"},
	{"group phase", false, uint64(protocol.GroupAbsent), "absent", "of a member: disconnected"},
	{"group phase", false, uint64(protocol.GroupRevoking), "revoking", "of a member: it was asked to release partitions"},
	{"group phase", false, uint64(protocol.GroupWaiting), "waiting", "of a member: partitions are being moved to it"},
	{"open flags", true, uint64(protocol.OpenNoCreate), "noCreate", "a missing topic is an error, regardless of auto_create"},
	{"create flags", true, uint64(protocol.CreateIfMissing), "ifMissing", "an existing topic is not an error and is left unchanged"},
	{"delete flags", true, uint64(protocol.DeleteForce), "force", "discard messages of transactions that have not reached other topics"},
	{"cancel flags", true, uint64(protocol.CancelFreeIDs), "freeIDs", "the IDs of the batch can be used again, also if it was cancelled before"},
	{"cancel flags", true, uint64(protocol.CancelOne), "one", "only the message whose ID has the XXH64 in due is cancelled; not with freeIDs"},
	{"describe flags", true, uint64(protocol.DescribeIdentity), "identity", "only the name and the id; any of the rights read, write and describe is enough"},
	{"describe flags", true, uint64(protocol.DescribeCleanup), "cleanup",
		"with identity and the right read: also cleanup, retention, retention_bytes, delete_retention and ttl"},
	{"groups flags", true, uint64(protocol.GroupsComplete), "complete", "NO_QUORUM instead of a page that may lack groups or topics because a partition's leader did not answer"},
	{"groups flags", true, uint64(protocol.GroupsRestore), "restore", "GROUP_DESCRIBE only: a member has returned, so a new coordinator restores the recorded owners as it does for GROUP_JOIN"},
	{"cron flags", true, uint64(protocol.CronOwner), "owner", "in the reply, the expression of a schedule that has an owner ends with a space, and a first header x-cron-owner names that user; neither is part of the definition"},
	{"cron flags", true, uint64(protocol.CronRevision), "revision", "in the reply, the expression of a schedule that has a revision is followed by a zero byte and that number in decimal"},
	{"cleanup flags", true, uint64(protocol.CleanupPreview), "preview", "report the current state or the result without changing anything"},
	{"cleanup flags", true, uint64(protocol.CleanupExact), "exact", "TOPIC_TRIM to an offset, without preview: also hide the earlier messages of its segment; needs metadata level 3"},
	{"cleanup state", false, uint64(protocol.CleanupIdle), "idle", "no compaction is running"},
	{"cleanup state", false, uint64(protocol.CleanupQueued), "queued", "waiting for its turn"},
	{"cleanup state", false, uint64(protocol.CleanupRunning), "running", "being compacted"},
	{"held by", false, uint64(protocol.HeldByDelayed), "delayed", "pending delayed messages make up more than half of the bytes"},
	{"held by", false, uint64(protocol.HeldByInterest), "interest", "a queue has unsettled messages, and it has retain or the topic's retention_policy is interest"},
	{"held by", false, uint64(protocol.HeldByLetters), "letters", "messages must be dead-lettered first, but they are leased or the letters cannot be written"},
	{"held by", false, uint64(protocol.HeldByCompaction), "compaction", "compaction, not retention, waits for messages that a queue has not settled"},
	{"held by", false, uint64(protocol.HeldByTransaction), "transaction", "retention waits for an open transaction, whose transactional ID is in the field subscription"},
	{"held by", false, uint64(protocol.HeldByCompactionTransaction), "compactionTransaction", "compaction waits for an open transaction, which is named in the same way"},
	{"held by", false, uint64(protocol.HeldByFlow), "flow", "a queue with retain keeps a job for its flow; if delayed is 1, offset is the job's ticket"},
	{"held by", false, uint64(protocol.HeldByBatch), "batch", "retention waits for the open batch of the job at the offset"},
	{"held by", false, uint64(protocol.HeldBySpace), "space", "retention waits for jobs that have no disk space to end"},
	{"purge flags", true, uint64(protocol.PurgeDelayed), "delayed", "first cancel the topic's delayed messages; needs the right write"},
	{"alter flags", true, uint64(settingrules.ReorderGroups), "reorderGroups", "move keys to other partitions although a consumer group has unread messages with keys"},
	{"alter flags", true, uint64(settingrules.ReorderQueues), "reorderQueues", "move keys although a queue that relates the jobs of a key has unfinished or delayed ones"},
	{"subscription create flags", true, uint64(protocol.SubscriptionIfMissing), "ifMissing", "an existing queue with the same settings is not an error"},
	{"subscription create flags", true, uint64(protocol.SubscriptionAlter), "alter", "an existing queue gets the given settings"},
	{"subscription create flags", true, uint64(protocol.SubscriptionComplete), "complete", "with alter: its other settings, filter and dead-letter topic return to their defaults; a pause and the revision stay"},
	{"subscription create flags", true, uint64(protocol.SubscriptionDiscard), "discard", "with alter: the waiting jobs that a narrower filter excludes get no dead letters; needs the right delete on the queue"},
	{"queue flags", true, uint64(protocol.QueueNoCreate), "noCreate", "a missing queue is an error"},
	{"queue flags", true, uint64(protocol.QueueAscending), "ascending", "with noCreate: one pass in offset order over what is ready, from the offset that the subscriptionspec names; ordered queues ignore it"},
	{"queue flags", true, uint64(protocol.QueueDetached), "detached", "each message has its own lease, which lasts until its deadline after the subscription ends; without a pool, an empty DELIVER with the flag end says that nothing is ready"},
	{"queue flags", true, uint64(protocol.QueueLateAcks), "lateAcks", "the ack of one message whose lease has ended succeeds if the message is ready, retrying or settled; the response's item count is the low 32 bits of the topic's id. The lease 2^64-1 acks, nacks or extends one message of any holder, except another consumer of an ordered queue"},
	{"queue flags", true, uint64(protocol.QueueWillExtend), "willExtend", "leases start with at least 5 s, because the consumer sets their length with an extension"},
	{"queue flags", true, uint64(protocol.QueueBatches), "batches", "all messages of the pool consumers with this name can fail together: every retry on its last attempt needs the credit flag suspect"},
	{"schedule flags", true, uint64(protocol.ScheduleCountsOnly), "countsOnly", "no items"},
	{"subscription kind", false, uint64(protocol.KindGroup), "group", "competing workers"},
	{"subscription kind", false, uint64(protocol.KindSubscriber), "subscriber", "one receiver with its own copy, shared by its connections"},
	{"settle verb", false, uint64(protocol.SettleAck), "ack", "done; a reason that starts with \"result: \" has the job's result"},
	{"settle verb", false, uint64(protocol.SettleNack), "nack", "failed: retry after millis, or after the queue's backoff"},
	{"settle verb", false, uint64(protocol.SettleRelease), "release", "returned unprocessed: the attempt does not count"},
	{"settle verb", false, uint64(protocol.SettleExtend), "extend", "extend the whole lease to millis from now; 0 = the queue's visibility"},
	{"settle verb", false, uint64(protocol.SettleDead), "dead", "failed permanently: move to the dead-letter topic"},
	{"settle verb", false, uint64(protocol.SettleSnooze), "snooze", "ready again after millis, and the attempt does not count"},
	{"settled verb", false, uint64(protocol.SettledAcked), "acked", "done"},
	{"settled verb", false, uint64(protocol.SettledRetry), "retry", "nacked: ready again at the given time"},
	{"settled verb", false, uint64(protocol.SettledReleased), "released", "released: ready, and the attempt does not count"},
	{"settled verb", false, uint64(protocol.SettledExtended), "extended", "the lease ends at the given time"},
	{"settled verb", false, uint64(protocol.SettledDying), "dying", "waiting to be dead-lettered; the dead-letter partition ended at the given offset"},
	{"settled verb", false, uint64(protocol.SettledDead), "dead", "dead-lettered, or counted as dead if there is no dead-letter topic"},
	{"settled verb", false, uint64(protocol.SettledExpired), "expired", "the time to live expired"},
	{"settled verb", false, uint64(protocol.SettledLost), "lost", "the lease expired: ready again at the given time"},
	{"settled verb", false, uint64(protocol.SettledSnoozed), "snoozed", "not stored: a snooze is stored as lost, with one attempt less and a reason that starts with \"snoozed: \""},
	{"message state", false, uint64(protocol.StateAny), "any", "as a filter: every unsettled message"},
	{"message state", false, uint64(protocol.StateReady), "ready", "deliverable now"},
	{"message state", false, uint64(protocol.StateLeased), "leased", "held by a consumer"},
	{"message state", false, uint64(protocol.StateRetrying), "retrying", "waiting for its next attempt"},
	{"message state", false, uint64(protocol.StateAcked), "acked", ""},
	{"message state", false, uint64(protocol.StateDead), "dead", ""},
	{"message state", false, uint64(protocol.StateExpired), "expired", ""},
	{"message state", false, uint64(protocol.StateSettled), "settled", "acked, dead or expired; the trace says which"},
	{"message state", false, uint64(protocol.StateDelayed), "delayed", "only in a JobStatus: not due yet"},
	{"message state", false, uint64(protocol.StateCancelled), "cancelled", "only in a JobStatus: cancelled before it was due, or by MESSAGE_CANCEL"},
	{"message state", false, uint64(protocol.StateWaiting), "waiting", "only in a lookup that follows a flow: its next job is not stored yet"},
	{"subscription action", false, uint64(protocol.SubscriptionCreated), "created", ""},
	{"subscription action", false, uint64(protocol.SubscriptionRemoved), "removed", ""},
	{"subscription action", false, uint64(protocol.SubscriptionAltered), "altered", ""},
	{"trace kind", false, uint64(protocol.TraceOffset), "offset", "the message at offset"},
	{"trace kind", false, uint64(protocol.TraceTicket), "ticket", "offset is the index of a SCHEDULE record"},
	{"trace kind", false, uint64(protocol.TraceKey), "key", "messages whose key is value"},
	{"trace kind", false, uint64(protocol.TraceHeader), "header", "messages with a header of that name and value"},
	{"trace event", false, uint64(protocol.TracePublished), "PUBLISHED", "by actor"},
	{"trace event", false, uint64(protocol.TraceReplicated), "REPLICATED", ""},
	{"trace event", false, uint64(protocol.TraceScheduled), "SCHEDULED", "the due time is in until"},
	{"trace event", false, uint64(protocol.TraceMoved), "MOVED", "the new due time is in until"},
	{"trace event", false, uint64(protocol.TraceCancelled), "CANCELLED", ""},
	{"trace event", false, uint64(protocol.TraceFired), "FIRED", "from the ticket in lease"},
	{"trace event", false, uint64(protocol.TraceDelivered), "DELIVERED", "to actor; the lease deadline is in until"},
	{"trace event", false, uint64(protocol.TraceExtended), "EXTENDED", "the new lease deadline is in until"},
	{"trace event", false, uint64(protocol.TraceReleased), "RELEASED", ""},
	{"trace event", false, uint64(protocol.TraceNacked), "NACKED", "the time of the next attempt is in until"},
	{"trace event", false, uint64(protocol.TraceLeaseLost), "LEASE_LOST", "the time of the next attempt is in until"},
	{"trace event", false, uint64(protocol.TraceAcked), "ACKED", ""},
	{"trace event", false, uint64(protocol.TraceDying), "DYING", "waiting to be dead-lettered"},
	{"trace event", false, uint64(protocol.TraceDead), "DEAD", ""},
	{"trace event", false, uint64(protocol.TraceExpired), "EXPIRED", ""},
	{"trace event", false, uint64(protocol.TraceRedriven), "REDRIVEN", "redriven from the dead-letter topic"},
	{"trace event", false, uint64(protocol.TraceRetained), "RETAINED", "retained at least to the time in until; 0 = forever"},
	{"trace event", false, uint64(protocol.TraceSnoozed), "SNOOZED", "ready again at the time in until"},
	{"trace event", false, uint64(protocol.TraceFiltered), "FILTERED", "the queue's filter kept the message out"},
	{"features", true, protocol.FeatureProducer, "producer", "idempotent producers"},
	{"features", true, protocol.FeatureDelay, "delay", "deliverAt"},
	{"features", true, protocol.FeatureExpire, "expire", "expireAt"},
	{"features", true, protocol.FeatureLanes, "lanes", "priorities"},
	{"features", true, protocol.FeatureQueues, "queues", "leases and settles"},
	{"features", true, protocol.FeatureGroups, "groups", "consumer groups"},
	{"features", true, protocol.FeatureAuth, "auth", "set by the broker: AUTH is required before any other request"},
	{"features", true, protocol.FeatureLeave, "leave", "after a GOAWAY the client disconnects when it has finished, and the broker waits for it"},
	{"features", true, protocol.FeaturePool, "pool", "POOL_SUBSCRIBE"},
	{"features", true, protocol.FeatureTransactions, "transactions", "TRANSACT"},
	{"features", true, protocol.FeatureIDs, "ids", "message IDs"},
	{"features", true, protocol.FeatureCompress, "compress", "the DEFLATE layouts"},
	{"features", true, protocol.FeatureFollower, "follower", "set by a member of a cluster: SUBSCRIBE takes the flag follower"},
	{"features", true, protocol.FeaturePressure, "pressure", "pauses, TOPIC_BACKLOG and redrive runs; the description of a paused queue has setting 32768 = 1"},
	{"features", true, protocol.FeatureMonotonicCommit, "monotonic", "set by the broker: COMMIT takes the flag monotonic"},
	{"features", true, protocol.FeatureGrowth, "growth", "a client that sends it gets a PING with an id other than 0 after any topic has got more partitions"},
	{"features", true, protocol.FeatureRate, "rate", "the client knows the setting rate"},
	{"features", true, protocol.FeatureRest, "rest", "if both sides send it, the ping interval is four times as long while the connection has no handle, group membership or unanswered request"},
	{"features", true, protocol.FeatureTopicLabels, "topic-labels", "set by the broker: TOPIC_DEFINE, TOPIC_REDEFINE, TOPIC_LABELS and TOPIC_REPLICAS"},
	{"features", true, protocol.FeatureUserThrottle, "user-throttle", "set by the broker: failed logins count for each user, and never stop a valid token"},
	{"features", true, protocol.FeaturePartial, "partial", "UNAVAILABLE, GROUP_ACTIVITY and the requests that end in _PARTIAL"},
	{"features", true, protocol.FeatureBind, "bind", "BIND"},
	{"features", true, protocol.FeatureAttempts, "attempts", "set by the broker: the scope of BIND can name an attempt"},
	{"features", true, protocol.FeatureProducerClose, "producer-close", "set by the broker: PRODUCER_CLOSE"},
	{"features", true, 1 << 60, "isolation", "set by the broker: the flags of SUBSCRIBE, OFFSETS and COMMITTED that concern open transactions"},
	{"features", true, 1 << 58, "flows", "set by the broker: a transaction can end a job with a large result, successors or a batch"},
	{"features", true, protocol.FeatureKeyHash, "key-hash", "the client obeys the topic setting key_hash"},
	{"features", true, protocol.FeatureLZ4, "lz4", "the LZ4 layouts"},
	{"features", true, protocol.FeatureKafka, "kafka", "the layout kafka"},
	{"features", true, protocol.FeatureJobControl, "job-control", "MESSAGE_CANCEL"},
	{"features", true, protocol.FeatureBackoffFreesKey, "backoff-frees-key", "the client knows the setting backoff_frees_key"},
	{"features", true, protocol.FeatureInheritance, "inheritance", "the client knows the settings inherit_key and inherit_priority"},
	{"features", true, protocol.FeatureFilters, "filters", "a SubscriptionSpec may have a filter"},
	{"features", true, protocol.FeatureTaggedFields, "tagged-fields", "a client that sends it gets filters as [tagged fields](#tagged-fields); a broker repeats it once every node reads them"},
	{"features", true, 1 << 48, "transactional-ids", "TXN_INIT and the other requests of transactional producers"},
	{"features", true, 1 << 62, "credentials", "the client has a password or token; if its certificate names a user, the broker may still ask for AUTH, and ends it after one step as that user unless the credentials are an admin's"},
	{"features", true, protocol.FeatureUnfit, "unfit", "a client that sends it gets it back while the node is cut off from its cluster, or its disk hangs"},
	{"features", true, protocol.FeatureRoutes, "routes", "set by a member of a cluster: ROUTES"},
	{"conn state", false, uint64(adminwire.ConnGreeting), "greeting", "HELLO, or AUTH where required, is not complete"},
	{"conn state", false, uint64(adminwire.ConnServing), "serving", ""},
	{"conn state", false, uint64(adminwire.ConnStalled), "stalled", "the client is not reading"},
	{"conn state", false, uint64(adminwire.ConnClosing), "closing", "the broker no longer reads from it"},
	{"drain state", false, uint64(adminwire.DrainNone), "serving", ""},
	{"drain state", false, uint64(adminwire.DrainAsked), "grace", "clients are served, and readiness is denied"},
	{"drain state", false, uint64(adminwire.DrainLeaves), "draining", "clients are asked to leave"},
	{"roles", true, uint64(access.RoleAdmin), "admin", "everything"},
	{"roles", true, uint64(access.RoleProducer), "producer", "write, create and describe topics; write and describe transactional IDs"},
	{"roles", true, uint64(access.RoleConsumer), "consumer", "read and describe topics; read, create, delete and describe groups"},
	{"roles", true, uint64(access.RoleReadOnly), "read-only", "read and describe topics, describe groups, transactional IDs and the cluster"},
	{"user put", true, uint64(access.UserNew), "new", "the user must not exist"},
	{"user put", true, uint64(access.UserRoles), "roles", "set the roles"},
	{"user put", true, uint64(access.UserPassword), "password", "set the password, or remove it with an empty salt"},
	{"user put", true, uint64(access.UserQuotas), "quotas", "set the quotas"},
	{"subject", false, uint64(access.SubjectUser), "user", "the named user"},
	{"subject", false, uint64(access.SubjectRole), "role", "users with the named role"},
	{"subject", false, uint64(access.SubjectEveryone), "everyone", "every user; the name is empty"},
	{"resource", false, uint64(access.ResourceTopic), "topic", ""},
	{"resource", false, uint64(access.ResourceGroup), "group", "a consumer group or a queue"},
	{"resource", false, uint64(access.ResourceCluster), "cluster", "the broker; the name is empty"},
	{"resource", false, uint64(access.ResourceTransaction), "transaction", "a transactional ID"},
	{"resource", false, uint64(access.ResourceCertificate), "certificate", "the common name of a client of a gateway"},
	{"match", false, uint64(access.MatchExact), "exact", "the exact name"},
	{"match", false, uint64(access.MatchPrefix), "prefix", "names with this prefix"},
	{"match", false, uint64(access.MatchGlob), "glob", "* for any characters, ? for one"},
	{"rights", true, uint64(access.KafkaClusterAction), "clusterAction", "only with kafka"},
	{"rights", true, 1 << protocol.RightRead, "read", ""},
	{"rights", true, 1 << protocol.RightWrite, "write", ""},
	{"rights", true, 1 << protocol.RightCreate, "create", ""},
	{"rights", true, 1 << protocol.RightAlter, "alter", ""},
	{"rights", true, 1 << protocol.RightDelete, "delete", ""},
	{"rights", true, 1 << protocol.RightDescribe, "describe", ""},
	{"rights", true, 1 << protocol.RightAdmin, "admin", ""},
	{"rights", true, uint64(access.KafkaDescribeConfigs), "describeConfigs", "only with kafka"},
	{"rights", true, uint64(access.KafkaAlterConfigs), "alterConfigs", "only with kafka"},
	{"rights", true, uint64(access.KafkaIdempotentWrite), "idempotentWrite", "only with kafka"},
	{"rights", true, uint64(access.KafkaAll), "all", "only with kafka"},
	{"rights", true, uint64(access.KafkaACL), "kafka", "the other bits are operations of Kafka's ACLs"},
	{"right", false, uint64(protocol.RightRead), "read", ""},
	{"right", false, uint64(protocol.RightWrite), "write", ""},
	{"right", false, uint64(protocol.RightCreate), "create", ""},
	{"right", false, uint64(protocol.RightAlter), "alter", ""},
	{"right", false, uint64(protocol.RightDelete), "delete", ""},
	{"right", false, uint64(protocol.RightDescribe), "describe", ""},
	{"right", false, uint64(protocol.RightAdmin), "admin", ""},
	{"legacy kind", false, uint64(protocol.LegacyProduce), "produce", ""},
	{"legacy kind", false, uint64(protocol.LegacyConsume), "consume", ""},
	{"legacy kind", false, uint64(protocol.LegacyCommit), "commit", ""},
	{"legacy status", false, protocol.LegacyOK, "appended", ""},
	{"legacy status", false, protocol.LegacyRefused, "refused", ""},
	{"bool", false, 0, "false", ""},
	{"bool", false, 1, "true", ""},
}

// ValueText formats a value of a set for display: its name, if it has one, and the number. The sets are those of
// Values, and time, opcode, code, control, magic, setting, check, keyLen, valueLen, lag, stop, page and pause; "" is
// a plain number.
func ValueText(set string, v uint64) string {
	switch set {
	case "":
		return decimal(v)
	case "time":
		return timeText(v)
	case "opcode":
		return fmt.Sprintf("%s (0x%02x)", protocol.Opcode(v), v)
	case "code":
		return fmt.Sprintf("%s (%d)", protocol.Code(v).Name(), v)
	case "control":
		return fmt.Sprintf("%s (%d)", protocol.ControlOpcode(v), v)
	case "magic":
		if s := protocol.Magic(v).Spec(); s != nil {
			return fmt.Sprintf("%s (0x%02x)", s.Name, v)
		}
		return fmt.Sprintf("unknown (0x%02x)", v)
	case "keyLen":
		return exceptText(v, protocol.NoKeyLen, "no key")
	case "valueLen":
		return exceptText(v, protocol.TombstoneLen, "tombstone")
	case "lag":
		return exceptText(v, protocol.LagUnknown, "at least that much")
	case "stop":
		return exceptText(v, protocol.NoStop, "never")
	case "page":
		return exceptText(v, protocol.NoStop, "none")
	case "pause":
		return exceptText(v, protocol.BackoffMillis, "the queue's")
	case "check":
		return fmt.Sprintf("%016x", v)
	case "setting":
		if v == filterField.Value {
			return fmt.Sprintf("%s (%d)", filterField.Name, v)
		}
		if s := protocol.SettingID(v).Spec(); s != nil {
			return fmt.Sprintf("%s (%d)", s.Name, v)
		}
		return fmt.Sprintf("unknown (%d)", v)
	case "layout":
		return fmt.Sprintf("%s, codec %d", nameIn(set, v&0x0F), v>>4)
	}
	// Any other set is in the table Values, as bits or as single values.
	for i := range Values {
		if Values[i].Set == set && Values[i].Bit {
			return bitsText(set, v)
		}
	}
	return nameIn(set, v)
}

func decimal(v uint64) string { return strconv.FormatUint(v, 10) }

// exceptText writes a number of which one value is special.
func exceptText(v, special uint64, name string) string {
	if v == special {
		return fmt.Sprintf("%s (%d)", name, v)
	}
	return decimal(v)
}

func nameIn(set string, v uint64) string {
	for i := range Values {
		if Values[i].Set == set && Values[i].Value == v {
			return fmt.Sprintf("%s (%d)", Values[i].Name, v)
		}
	}
	return fmt.Sprintf("unknown (%d)", v)
}

// bitsText formats a set of flags as the names of its bits and the number, such as "end + done (0x3)". Bits without a
// name are shown as "unknown", so that they are not hidden.
func bitsText(set string, v uint64) string {
	if v == 0 {
		return "none (0)"
	}
	var names []string
	rest := v
	for i := range Values {
		if s := &Values[i]; s.Set == set && v&s.Value != 0 {
			names = append(names, s.Name)
			rest &^= s.Value
		}
	}
	if rest != 0 {
		names = append(names, "unknown")
	}
	return fmt.Sprintf("%s (0x%x)", strings.Join(names, " + "), v)
}

func timeText(ns uint64) string {
	if ns == 0 || ns > math.MaxInt64 {
		return decimal(ns)
	}
	return decimal(ns) + " = " + time.Unix(0, int64(ns)).UTC().Format(time.RFC3339Nano)
}
