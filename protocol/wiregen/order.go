package main

import (
	"slices"
	"strings"
)

// rank orders annotate.Messages. The messages in fixedOrder keep their places, and all others follow them.
func rank(d *typeDecl) int {
	if at := slices.Index(fixedOrder, d.layoutName()); at >= 0 {
		return at
	}
	return len(fixedOrder)
}

// fixedOrder is the order that programs and the reference already have. A new message needs no entry.
var fixedOrder = strings.Fields(`
	Position Error Hello HelloReply Open OpenReply Settings TopicDefinition TopicLabelsReply ReplicaPage TopicInfo
	TopicList TopicListReply TopicCompact TopicTrim CleanupReply Offsets OffsetsReply Subscribe SubscribeReply
	Unsubscribe Stats GroupOffsets GroupHeld GroupAssigned GroupJoin GroupPush GroupHeartbeat GroupReleased
	GroupSubscribe Commit Committed CommittedReply Seek SeekReply GroupSummary GroupListReply GroupDescribe GroupInfo
	GroupDeleted OwnerRecord SubscriptionSpec QueueSubscribe PoolSubscribe PoolStatus QueueSubscribeReply Grant Settle
	SettleReply Peek PeekReply OtherReaders OtherReadersReply JobStatus JobLookups JobFindings JobFind
	JobPosition JobParts JobPartsPage JobFlows JobFlowsPage JobResultRead JobResultPage JobWatch JobChanges
	MessageSelection MessageReport SubscriptionPurge LabelChange RecordTimes RecordTimesPage Preflight PreflightReply
	Bind BindReply LabelsReply SubscriptionName Backlog QueueCounts SubscriptionInfo SubscriptionList
	SubscriptionListReply ScheduleTicket ScheduleReply ScheduleTickets ScheduleTicketsReply DelayedJob
	ScheduleList ScheduleListReply DelayedPeek DelayedRead
	DelayedPage Trace TraceReply LeaseRecord SettleRecord SubscriptionRecord ProducerInit ProducerInitReply
	ProducerClose ProducerRecord CancelRecord FilterRecord TrimRecord CronSpec CronInfo CronPutReply CronList
	CronListReply CronPause CronDelete CronRecord CronFireRecord SchemaPut SchemaGet SchemaInfo SchemaPutReply
	SchemaListReply Auth AuthReply UserPut ScramPut UserDefine ScramListReply UserInfo UserListReply TokenPut Rule
	RuleList RuleCheck RuleCheckReply ConnsList Conn ConnsReply Kill Drain DrainReply Config Key
	ConfigReply LogLevel LogLevelReply LogLines LogLinesReply ClusterStatus ClusterStatusReply JSONReply
	ClusterTransfer ClusterChange ClusterChangeReply ClusterBackup ClusterBackupReply BackupRead BackupReadReply
	RestoreBegin RestoreID RestoreStep RestoreStatus ClusterVerify ClusterVerifyReply RoutesReply TransactPart Health
	HealthReply TxnInit TxnProducer TxnAdd TxnAdded TxnOffsets TxnEnd TxnStatus TxnList TxnListing TxnDescribe
	TxnDescription TxnForce ProducerList ProducerListing`)
