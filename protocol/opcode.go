package protocol

// Opcode is the operation of a REQUEST.
type Opcode uint16

// The opcodes. Families start at multiples of 16.
const (
	OpHello Opcode = 0x01
	OpAuth  Opcode = 0x02
	OpOpen  Opcode = 0x03
	OpClose Opcode = 0x04

	OpTopicCreate   Opcode = 0x10
	OpTopicAlter    Opcode = 0x11
	OpTopicDelete   Opcode = 0x12
	OpTopicList     Opcode = 0x13
	OpTopicDescribe Opcode = 0x14
	OpTopicTrim     Opcode = 0x15
	OpTopicCompact  Opcode = 0x16

	OpOffsets   Opcode = 0x20
	OpCommit    Opcode = 0x21
	OpCommitted Opcode = 0x22
	OpSeek      Opcode = 0x23

	OpSubscribe   Opcode = 0x30
	OpUnsubscribe Opcode = 0x31

	OpGroupJoin      Opcode = 0x40
	OpGroupHeartbeat Opcode = 0x41
	OpGroupReleased  Opcode = 0x42
	OpGroupLeave     Opcode = 0x43
	OpGroupList      Opcode = 0x44
	OpGroupDescribe  Opcode = 0x45
	OpGroupSubscribe Opcode = 0x46
	OpGroupDelete    Opcode = 0x47

	OpQueueSubscribe     Opcode = 0x50
	OpSettle             Opcode = 0x51
	OpPeek               Opcode = 0x52
	OpSubscriptionCreate Opcode = 0x54
	OpSubscriptionDelete Opcode = 0x55
	OpSubscriptionList   Opcode = 0x56
	OpSubscriptionShow   Opcode = 0x57
	OpPoolSubscribe      Opcode = 0x58
	OpSubscriptionPause  Opcode = 0x59
	OpSubscriptionResume Opcode = 0x5A
	OpTopicBacklog       Opcode = 0x5B

	OpScheduleCancel  Opcode = 0x60
	OpScheduleList    Opcode = 0x61
	OpScheduleFireNow Opcode = 0x62
	OpScheduleMove    Opcode = 0x63

	OpCronPut    Opcode = 0x68
	OpCronList   Opcode = 0x69
	OpCronPause  Opcode = 0x6A
	OpCronDelete Opcode = 0x6B

	OpTrace        Opcode = 0x70
	OpProducerInit Opcode = 0x78
	OpTransact     Opcode = 0x7C

	OpStats    Opcode = 0x80
	OpConns    Opcode = 0x81
	OpKill     Opcode = 0x82
	OpVerify   Opcode = 0x83
	OpJobs     Opcode = 0x84
	OpDrain    Opcode = 0x85
	OpConfig   Opcode = 0x86
	OpLogLevel Opcode = 0x87
	OpLogLines Opcode = 0x88
	OpHealth   Opcode = 0x89

	OpClusterVerify Opcode = 0x8A
	OpClusterBackup Opcode = 0x8B
	OpBackupRead    Opcode = 0x8C

	OpUserPut    Opcode = 0x90
	OpUserList   Opcode = 0x91
	OpUserDelete Opcode = 0x92
	OpTokenPut   Opcode = 0x93
	OpACLPut     Opcode = 0x94
	OpACLList    Opcode = 0x95
	OpACLDelete  Opcode = 0x96
	OpACLCheck   Opcode = 0x97

	// 0xB0 to 0xB4 and 0xC4 to 0xDF are reserved for use between the nodes of a cluster, and never served to clients.
	OpClusterStatus   Opcode = 0xC0
	OpClusterTransfer Opcode = 0xC1
	OpClusterChange   Opcode = 0xC2
	OpRoutes          Opcode = 0xC3
)

// Right is what a client must hold to use an opcode.
type Right uint8

// The rights. RightNone is for requests that are allowed before authentication.
const (
	RightNone     Right = iota // before authentication
	RightSession               // authenticated
	RightRead                  // of the topic
	RightWrite                 // of the topic
	RightCreate                // of the topic
	RightAlter                 // of the topic
	RightDelete                // of the topic or group
	RightDescribe              // of the topic, group or cluster
	RightAdmin                 // of the broker
)

// String names the right.
func (r Right) String() string {
	names := [...]string{"none", "session", "read", "write", "create", "alter", "delete", "describe", "admin"}
	if int(r) < len(names) {
		return names[r]
	}
	return "right(" + itoa(uint64(r)) + ")"
}

// OpcodeSpec is one row of the opcode table.
type OpcodeSpec struct {
	Opcode Opcode
	Name   string
	Right  Right
	Since  uint8  // protocol version that serves it; 0 = number reserved, answered UNSUPPORTED
	Args   string // what key and payload hold
	Result string // what the response's payload holds
}

// Opcodes defines the opcodes. Dispatch, rights, documentation and tests are derived from it.
var Opcodes = []OpcodeSpec{
	{OpHello, "HELLO", RightNone, 1, "Hello", "HelloReply"},
	{OpAuth, "AUTH", RightNone, 1, "Auth", "AuthReply"},
	{OpOpen, "OPEN", RightSession, 1, "key topic, Open", "OpenReply"},
	{OpClose, "CLOSE", RightSession, 1, "handle", ""},
	{OpTopicCreate, "TOPIC_CREATE", RightCreate, 1, "key topic, Settings", "TopicInfo"},
	{OpTopicAlter, "TOPIC_ALTER", RightAlter, 1, "key topic, Settings", "TopicInfo"},
	{OpTopicDelete, "TOPIC_DELETE", RightDelete, 1, "key topic", ""},
	{OpTopicList, "TOPIC_LIST", RightDescribe, 1, "TopicList", "TopicListReply"},
	{OpTopicDescribe, "TOPIC_DESCRIBE", RightDescribe, 1, "key topic", "TopicInfo"},
	{OpTopicTrim, "TOPIC_TRIM", RightDelete, 1, "key topic, TopicTrim", "CleanupReply"},
	{OpTopicCompact, "TOPIC_COMPACT", RightAlter, 1, "key topic, TopicCompact", "CleanupReply, at once"},
	{OpOffsets, "OFFSETS", RightDescribe, 1, "key topic, Offsets", "OffsetsReply"},
	{OpCommit, "COMMIT", RightRead, 1, "key topic, Commit", "SettleReply, when all of it is durable"},
	{OpCommitted, "COMMITTED", RightRead, 1, "key topic, Committed", "CommittedReply"},
	{OpSeek, "SEEK", RightRead, 1, "key topic, Seek", "SeekReply, when it is durable"},
	{OpSubscribe, "SUBSCRIBE", RightRead, 1, "handle, Subscribe", "SubscribeReply, then DELIVER runs; a second response with a status ends it"},
	{OpUnsubscribe, "UNSUBSCRIBE", RightRead, 1, "Unsubscribe", ""},
	{OpGroupJoin, "GROUP_JOIN", RightRead, 1, "key group, GroupJoin", "GroupPush, and further ones; a response with a status ends it"},
	{OpGroupHeartbeat, "GROUP_HEARTBEAT", RightRead, 1, "key group, GroupHeartbeat", ""},
	{OpGroupReleased, "GROUP_RELEASED", RightRead, 1, "key group, GroupReleased", ""},
	{OpGroupLeave, "GROUP_LEAVE", RightRead, 1, "key group, GroupReleased without items", ""},
	{OpGroupList, "GROUP_LIST", RightDescribe, 1, "TopicList of group names", "GroupListReply"},
	{OpGroupDescribe, "GROUP_DESCRIBE", RightDescribe, 1, "key group, GroupDescribe", "GroupInfo"},
	{OpGroupSubscribe, "GROUP_SUBSCRIBE", RightRead, 1, "handle, GroupSubscribe", "SubscribeReply, then as SUBSCRIBE"},
	{OpGroupDelete, "GROUP_DELETE", RightDelete, 1, "key group without members", "GroupDeleted"},
	{OpQueueSubscribe, "QUEUE_SUBSCRIBE", RightRead, 1, "handle, QueueSubscribe", "QueueSubscribeReply, then DELIVER runs with lease tables; a second response with a status ends it"},
	{OpSettle, "SETTLE", RightRead, 1, "Settle", "SettleReply, when the settlements are as durable as the topic requires"},
	{OpPeek, "PEEK", RightRead, 1, "key topic, Peek", "PeekReply"},
	{OpSubscriptionCreate, "SUBSCRIPTION_CREATE", RightRead, 1, "key topic, SubscriptionSpec", "SubscriptionInfo"},
	{OpSubscriptionDelete, "SUBSCRIPTION_DELETE", RightRead, 1, "key topic, SubscriptionName", ""},
	{OpSubscriptionList, "SUBSCRIPTION_LIST", RightDescribe, 1, "key topic, SubscriptionList", "SubscriptionListReply"},
	{OpSubscriptionShow, "SUBSCRIPTION_SHOW", RightDescribe, 1, "key topic, SubscriptionName", "SubscriptionInfo"},
	{OpPoolSubscribe, "POOL_SUBSCRIBE", RightRead, 1, "handle, PoolSubscribe", "QueueSubscribeReply, then for each CREDIT runs with lease tables and a PoolStatus; a second response with a status ends it"},
	{OpSubscriptionPause, "SUBSCRIPTION_PAUSE", RightRead, 1, "key topic, SubscriptionName", ""},
	{OpSubscriptionResume, "SUBSCRIPTION_RESUME", RightRead, 1, "key topic, SubscriptionName", ""},
	{OpTopicBacklog, "TOPIC_BACKLOG", RightDescribe, 1, "key topic", "Backlog"},
	{OpScheduleCancel, "SCHEDULE_CANCEL", RightWrite, 1, "key topic, ScheduleTicket", "ScheduleReply"},
	{OpScheduleList, "SCHEDULE_LIST", RightDescribe, 1, "key topic, ScheduleList", "ScheduleListReply"},
	{OpScheduleFireNow, "SCHEDULE_FIRE_NOW", RightWrite, 1, "key topic, ScheduleTicket", "ScheduleReply"},
	{OpScheduleMove, "SCHEDULE_MOVE", RightWrite, 1, "key topic, ScheduleTicket", "ScheduleReply"},
	{OpCronPut, "CRON_PUT", RightWrite, 1, "key topic, CronSpec", "CronPutReply, when it is durable"},
	{OpCronList, "CRON_LIST", RightDescribe, 1, "key topic, CronList", "CronListReply"},
	{OpCronPause, "CRON_PAUSE", RightWrite, 1, "key topic, CronPause", "CronInfo, when it is durable"},
	{OpCronDelete, "CRON_DELETE", RightWrite, 1, "key topic, CronDelete", ""},
	{OpTrace, "TRACE", RightRead, 1, "key topic, Trace", "TraceReply"},
	{OpProducerInit, "PRODUCER_INIT", RightWrite, 1, "handle, ProducerInit", "ProducerInitReply, when the epoch is durable"},
	{OpTransact, "TRANSACT", RightSession, 1, "key topic, TransactPart", ""},
	{OpStats, "STATS", RightDescribe, 1, "", "Stats"},
	{OpConns, "CONNS", RightAdmin, 1, "ConnsList", "ConnsReply"},
	{OpKill, "KILL", RightAdmin, 1, "Kill", ""},
	{OpVerify, "VERIFY", RightAdmin, 0, "", ""},
	{OpJobs, "JOBS", RightAdmin, 0, "", ""},
	{OpDrain, "DRAIN", RightAdmin, 1, "Drain", "DrainReply"},
	{OpConfig, "CONFIG", RightAdmin, 1, "Config", "ConfigReply"},
	{OpLogLevel, "LOG_LEVEL", RightAdmin, 1, "LogLevel", "LogLevelReply"},
	{OpLogLines, "LOG_LINES", RightAdmin, 1, "LogLines", "LogLinesReply"},
	{OpHealth, "HEALTH", RightSession, 1, "Health", "HealthReply"},
	{OpClusterVerify, "CLUSTER_VERIFY", RightAdmin, 1, "key topic or none, ClusterVerify", "ClusterVerifyReply"},
	{OpClusterBackup, "CLUSTER_BACKUP", RightAdmin, 1, "ClusterBackup", "ClusterBackupReply"},
	{OpBackupRead, "BACKUP_READ", RightAdmin, 1, "BackupRead", "BackupReadReply"},
	{OpUserPut, "USER_PUT", RightAdmin, 1, "key user, UserPut", "UserInfo"},
	{OpUserList, "USER_LIST", RightAdmin, 1, "TopicList of user names", "UserListReply"},
	{OpUserDelete, "USER_DELETE", RightAdmin, 1, "key user", ""},
	{OpTokenPut, "TOKEN_PUT", RightAdmin, 1, "key user, TokenPut", ""},
	{OpACLPut, "ACL_PUT", RightAdmin, 1, "Rule", ""},
	{OpACLList, "ACL_LIST", RightAdmin, 1, "RuleList", "RuleListReply"},
	{OpACLDelete, "ACL_DELETE", RightAdmin, 1, "Rule", ""},
	{OpACLCheck, "ACL_CHECK", RightAdmin, 1, "key user, RuleCheck", "RuleCheckReply"},
	{OpClusterStatus, "CLUSTER_STATUS", RightDescribe, 1, "key topic or none, ClusterStatus", "ClusterStatusReply"},
	{OpClusterTransfer, "CLUSTER_TRANSFER", RightAdmin, 1, "key topic or none, ClusterTransfer", ""},
	{OpClusterChange, "CLUSTER_CHANGE", RightAdmin, 1, "key topic or none, ClusterChange", "ClusterChangeReply"},
	{OpRoutes, "ROUTES", RightSession, 1, "key topic or none", "RoutesReply"},
}

var opcodes = func() map[Opcode]*OpcodeSpec {
	m := make(map[Opcode]*OpcodeSpec, len(Opcodes))
	for i := range Opcodes {
		m[Opcodes[i].Opcode] = &Opcodes[i]
	}
	return m
}()

// Spec returns the opcode's row, or nil for an unknown opcode.
func (o Opcode) Spec() *OpcodeSpec { return opcodes[o] }

// String names the opcode.
func (o Opcode) String() string {
	if s := opcodes[o]; s != nil {
		return s.Name
	}
	return "OPCODE_" + itoa(uint64(o))
}
