package protocol_test

import (
	. "github.com/millrace-mq/millrace/protocol"
)

// control is a stored control record with that body.
func control(op ControlOpcode, body message) data {
	return data{Timestamp: at, Offset: 5000, Prelude: Prelude{Opcode: op}, Message: body, Index: 907, Term: 2}
}

type poolCredit struct{ Subscription, Credit, Flags uint32 }

func (c poolCredit) encode() []byte {
	var h Header
	h.PutCredit(c.Subscription, c.Credit)
	h.SetCreditFlags(c.Flags)
	return h[:]
}

func (poolCredit) decode(b []byte) (wire, error) {
	h, err := whole(b, MagicCredit)
	if err != nil {
		return nil, err
	}
	return poolCredit{h.Subscription(), h.RecordCount(), h.CreditFlags()}, nil
}

type poolStatus struct {
	Subscription uint32
	Status       PoolStatus
}

func (s poolStatus) encode() []byte {
	var h Header
	h.PutStatus(s.Subscription)
	return s.Status.AppendTo(h[:])
}

func (poolStatus) decode(b []byte) (wire, error) {
	h, err := whole(b, MagicDeliver)
	if err != nil {
		return nil, err
	}
	s := poolStatus{Subscription: h.Subscription()}
	err = s.Status.Decode(b[HeaderSize:])
	return s, err
}

func queueVectors() []vector {
	settings := SubscriptionSettings{{SettingVisibility, 60_000}, {SettingMaxAttempts, 3}}
	spec := SubscriptionSpec{Kind: KindGroup, Name: "mailers", From: Start, Settings: settings, DeadLetter: "orders.failed"}
	info := SubscriptionInfo{Generation: 3, Created: at, Consumers: 2, Counts: QueueCounts{100, 40, 10, 5, 42, 2, 1}, Spec: spec}
	shown := info
	shown.More = true
	shown.Partitions = []SubscriptionPartition{{0, 1, 10, 60, 70, QueueCounts{60, 30, 8, 3, 18, 1, 0}}, {1, 1, 0, 12, 40, QueueCounts{40, 10, 2, 2, 24, 1, 1}}}
	stored := data{Timestamp: at, Offset: 4998, RecordCount: 3, Records: []dataRecord{{Key: []byte("k"), Value: []byte("one")}, {RelOffset: 1, Value: []byte("two")},
		{RelOffset: 2, Value: []byte("three")}}, Index: 901, Term: 1, SettledLag: 2}
	return []vector{
		{"queue-subscribe", "a consumer of mailers, which is created if there is none; credit for 100 messages", request{Opcode: OpQueueSubscribe, Correlation: 1, Handle: 1,
			Message: &QueueSubscribe{Subscription: 11, Consumer: 0x1122334455667788, Holder: "mailer-1", Credit: 100, Spec: spec}}},
		{"queue-subscribe-no-create", "the subscription must exist", request{Opcode: OpQueueSubscribe, Correlation: 2, Handle: 1,
			Message: &QueueSubscribe{Subscription: 12, Flags: QueueNoCreate, Consumer: 1, Credit: 1, Spec: SubscriptionSpec{Kind: KindSubscriber, Name: "audit", From: End}}}},
		{"queue-subscribe-reply", "the subscription existed, and the consumer still holds 7 messages", response{Opcode: OpQueueSubscribe, Correlation: 1,
			Message: &QueueSubscribeReply{Generation: 3, VisibilityMillis: 60_000, Resumed: 7, End: 5001, Epoch: 2}}},
		{"queue-subscribe-created", "it did not exist", response{Opcode: OpQueueSubscribe, Correlation: 1,
			Message: &QueueSubscribeReply{Generation: 4, VisibilityMillis: 30_000, Created: true, End: 5001, Epoch: 2}}},
		{"deliver-leases", "messages 4,998 and 5,000 of a frame of three, the second one for the second time; 4,999 is not for the receiver",
			deliver{Subscription: 11, Flags: DeliverEnd | DeliverLeases, Epoch: 2, Watermark: 5001, RunBytes: runBytes(stored), Leases: []Grant{{1 << 32, 4998, 1, 1}, {1<<32 + 1, 5000, 1, 2}}, Frames: []data{stored}}},
		{"pool-subscribe", "the consumer is back; it started lease 7 up to offset 4,999, and gives back all that came after", request{Opcode: OpPoolSubscribe, Correlation: 2, Handle: 1,
			Message: &PoolSubscribe{QueueSubscribe: QueueSubscribe{Subscription: 13, Consumer: 1, Holder: "mailer-1", Spec: spec}, Lease: 7, Offset: 5000}}},
		{"pool-subscribe-reply", "it still holds the message that it started", response{Opcode: OpPoolSubscribe, Correlation: 2,
			Message: &QueueSubscribeReply{Generation: 3, VisibilityMillis: 60_000, Resumed: 1, End: 5001, Epoch: 2}}},
		{"pool-request", "up to 8 messages that may wait for a worker, of any lane but background", poolCredit{13, 8, CreditPrefetch | CreditWatch | CreditSkip<<LaneBackground}},
		{"pool-status", "the request is answered; 40 normal and 2 background messages are left", poolStatus{13, PoolStatus{PoolAnswer, [Lanes]uint32{LaneNormal: 40, LaneBackground: 2}}}},
		{"credit-messages", "credit of a queue counts messages: 50 more", credit{11, 50}},
		{"settle", "each verb once", request{Opcode: OpSettle, Correlation: 3, Message: &Settle{Subscription: 11, Items: []SettleItem{
			{Verb: SettleAck, Lease: 1 << 32, Base: 4998, Records: 2},
			{Verb: SettleNack, Lease: 1<<32 + 1, Base: 5000, Records: 1, Millis: BackoffMillis, Reason: "smtp: 421"},
			{Verb: SettleNack, Lease: 1<<32 + 1, Base: 5001, Records: 1, Millis: 250},
			{Verb: SettleRelease, Lease: 1<<32 + 2, Base: 5002, Records: 10},
			{Verb: SettleExtend, Lease: 1<<32 + 3},
			{Verb: SettleDead, Lease: 1<<32 + 4, Base: 5020, Records: 1, Reason: "no such address"}}}}},
		{"settle-reply", "all took effect", response{Opcode: OpSettle, Correlation: 3, Message: &SettleReply{}}},
		{"settle-reply-refused", "all but items 1 and 3", response{Opcode: OpSettle, Correlation: 3, Items: 2, Message: &SettleReply{[]SettleRefusal{
			{1, LeaseLost, "lease 4294967297 ran out"}, {3, BadRequest, ""}}}}},
		{"peek", "at most two leased messages from offset 4,000 on", request{Opcode: OpPeek, Correlation: 4, Key: "orders",
			Message: &Peek{Partition: 1, Name: "mailers", State: StateLeased, From: 4000, Limit: 2}}},
		{"peek-reply", "one page; the next one begins at 4,100", response{Opcode: OpPeek, Correlation: 4, Items: 2, Message: &PeekReply{Next: 4100, Items: []PeekItem{
			{4000, StateLeased, 1, at + 30_000_000_000, 1 << 32, "mailer-1"}, {4099, StateRetrying, 2, at + 1_000_000_000, 0, ""}}}}},
		{"peek-reply-last", "nothing, and nothing behind it", response{Opcode: OpPeek, Correlation: 4, Message: &PeekReply{Next: NoStop}}},
		{"subscription-create", "one that exists with the same settings is no error",
			request{Opcode: OpSubscriptionCreate, Flags: SubscriptionIfMissing, Correlation: 5, Key: "orders", Message: &spec}},
		{"subscription-alter", "one that exists gets the settings that are named", request{Opcode: OpSubscriptionCreate, Flags: SubscriptionAlter, Correlation: 6, Key: "orders",
			Message: &SubscriptionSpec{Name: "mailers", Settings: SubscriptionSettings{{SettingMaxAttempts, 0}}}}},
		{"subscription-create-tagged", "a number and the text \"ten bytes.\" that this version does not know", request{Opcode: OpSubscriptionCreate, Correlation: 5, Key: "orders",
			Message: &SubscriptionSpec{Name: "mailers", Settings: SubscriptionSettings{{999, 5}, {0x4101, 10}, {0x4101, 0x74656e2062797465}, {0x4101, 0x732e << 48}}}}},
		{"subscription-create-reply", "the subscription with its partitions, of which there are more", response{Opcode: OpSubscriptionCreate, Correlation: 5, Message: &shown}},
		{"subscription-delete", "by its name", request{Opcode: OpSubscriptionDelete, Correlation: 7, Key: "orders", Message: &SubscriptionName{Name: "mailers"}}},
		{"subscription-delete-reply", "success without payload", response{Opcode: OpSubscriptionDelete, Correlation: 7}},
		{"subscription-pause", "by its name", request{Opcode: OpSubscriptionPause, Correlation: 7, Key: "orders", Message: &SubscriptionName{Name: "mailers"}}},
		{"subscription-pause-reply", "success without payload", response{Opcode: OpSubscriptionPause, Correlation: 7}},
		{"subscription-purge", "in all partitions", request{Opcode: OpSubscriptionPurge, Correlation: 7, Key: "orders", Message: &SubscriptionPurge{Partition: AllPartitions, Name: "mailers"}}},
		{"backlog-filter", "a preview in all partitions", request{Opcode: OpBacklogFilter, Flags: CleanupPreview, Correlation: 7, Key: "orders", Message: &SubscriptionPurge{Partition: AllPartitions, Name: "q"}}},
		{"backlog-filter-reply", "three jobs do not match", response{Opcode: OpBacklogFilter, Correlation: 7, Items: 1, Message: &CleanupReply{Items: []CleanupItem{{Records: 3}}}}},
		{"subscription-purge-reply", "three messages were settled", response{Opcode: OpSubscriptionPurge, Correlation: 7, Items: 1, Message: &CleanupReply{Items: []CleanupItem{{Records: 3}}}}},
		{"rewind-withdraw", "in all partitions", request{Opcode: OpRewindWithdraw, Correlation: 7, Key: "orders", Message: &RewindWithdraw{Partition: AllPartitions, Name: "mailers"}}},
		{"rewind-withdraw-reply", "a rewind was waiting, and 40 finished jobs leave an earlier replay", response{Opcode: OpRewindWithdraw, Correlation: 7, Items: 1, Message: &CleanupReply{Items: []CleanupItem{{State: CleanupQueued, Records: 40}}}}},
		{"subscription-rewind", "to offset 400 of partition 1", request{Opcode: OpSubscriptionRewind, Correlation: 7, Key: "orders", Message: &SubscriptionRewind{Partition: 1, Name: "mailers", To: At(400)}}},
		{"subscription-rewind-reply", "100 settled messages are replayed", response{Opcode: OpSubscriptionRewind, Correlation: 7, Items: 1, Message: &CleanupReply{Items: []CleanupItem{{Partition: 1, Start: 400, Records: 100}}}}},
		{"subscription-resume", "by its name", request{Opcode: OpSubscriptionResume, Correlation: 7, Key: "orders", Message: &SubscriptionName{Name: "mailers"}}},
		{"subscription-resume-reply", "success without payload", response{Opcode: OpSubscriptionResume, Correlation: 7}},
		{"topic-backlog", "the key is the topic", request{Opcode: OpTopicBacklog, Correlation: 7, Key: "orders"}},
		{"topic-backlog-reply", "one partition is full", response{Opcode: OpTopicBacklog, Correlation: 7,
			Message: &Backlog{Messages: 700, Share: 500, Full: 1, Partition: 1, Largest: 500, Subscription: "mailers"}}},
		{"subscription-list", "at most 2 names behind billing", request{Opcode: OpSubscriptionList, Correlation: 8, Key: "orders", Message: &SubscriptionList{After: "billing", Limit: 2}}},
		{"subscription-list-reply", "a page of one, without partitions", response{Opcode: OpSubscriptionList, Correlation: 8, Items: 1,
			Message: &SubscriptionListReply{Items: []SubscriptionInfo{info}}}},
		{"subscription-show", "with its partitions from number 256 on", request{Opcode: OpSubscriptionShow, Correlation: 9, Key: "orders",
			Message: &SubscriptionName{Name: "mailers", Partition: 256}}},
		{"subscription-show-reply", "there are none so far behind", response{Opcode: OpSubscriptionShow, Correlation: 9, Message: &info}},
	}
}

func scheduleVectors() []vector {
	later := data{RecordCount: 1, Prelude: Prelude{Flags: FlagDeliverAt, DeliverAt: at + 60_000_000_000}, Records: []dataRecord{{Value: []byte("later")}}}
	ticket := ScheduleTicket{Partition: 1, Index: 906}
	moved := ScheduleTicket{Partition: 1, Index: 906, Due: at + 120_000_000_000}
	return []vector{
		{"produce-later", "a run of one frame that is due in a minute", produce{LevelDurable, 0, 1, 44, runBytes(later), []data{later}}},
		{"ack-ticket", "the run has no offset yet; its ticket is 906", ack{Level: LevelDurable, Flags: AckTicket, Handle: 1, Offset: 906, Records: 1}},
		{"schedule-cancel", "call ticket 906 off", request{Opcode: OpScheduleCancel, Correlation: 1, Key: "orders", Message: &ticket}},
		{"schedule-cancel-reply", "it will never fire", response{Opcode: OpScheduleCancel, Correlation: 1, Message: &ScheduleReply{Done: true}}},
		{"schedule-list", "at most 10 behind ticket 900, due before a time", request{Opcode: OpScheduleList, Correlation: 2, Key: "orders",
			Message: &ScheduleList{Partition: 1, After: 900, Before: at + 3_600_000_000_000, Limit: 10}}},
		{"schedule-counts", "the counts alone", request{Opcode: OpScheduleList, Correlation: 3, Key: "orders", Message: &ScheduleList{Partition: 1, Flags: ScheduleCountsOnly}}},
		{"schedule-list-reply", "two of three; one has a key, the other has none", response{Opcode: OpScheduleList, Correlation: 2, Items: 2, Message: &ScheduleListReply{Waiting: 3,
			Bytes: 300, Next: at + 1, Bars: []uint64{0, 1, 0, 0, 1, 0, 0, 0, 1}, More: true, Items: []ScheduleItem{
				{906, at + 60_000_000_000, 1, 82, LaneHigh, true, "k"}, {907, at + 1, 3, 120, LaneNormal, false, ""}}}}},
		{"schedule-fire-now", "ticket 906 is due at once", request{Opcode: OpScheduleFireNow, Correlation: 4, Key: "orders", Message: &ticket}},
		{"schedule-fire-now-reply", "it had fired already", response{Opcode: OpScheduleFireNow, Correlation: 4, Message: &ScheduleReply{}}},
		{"schedule-move", "ticket 906 is due at another time", request{Opcode: OpScheduleMove, Correlation: 5, Key: "orders", Message: &moved}},
		{"schedule-move-reply", "it is", response{Opcode: OpScheduleMove, Correlation: 5, Message: &ScheduleReply{Done: true}}},
		{"schedule-cancel-many", "call tickets 906 and 907 off", request{Opcode: OpScheduleCancelMany, Correlation: 6,
			Key: "orders", Message: &ScheduleTickets{Partition: 1, Indexes: []uint64{906, 907}}}},
		{"schedule-cancel-many-reply", "906 had fired already", response{Opcode: OpScheduleCancelMany, Correlation: 6,
			Message: &ScheduleTicketsReply{Indexes: []uint64{907}}}},
		{"schedule-move-many", "both are due at another time", request{Opcode: OpScheduleMoveMany, Correlation: 7,
			Key: "orders", Message: &ScheduleTickets{Partition: 1, Due: moved.Due, Indexes: []uint64{906, 907}}}},
		{"schedule-move-many-reply", "they are", response{Opcode: OpScheduleMoveMany, Correlation: 7,
			Message: &ScheduleTicketsReply{Indexes: []uint64{906, 907}}}},
		{"trace", "what happened to offset 4,998 of partition 1", request{Opcode: OpTrace, Correlation: 6, Key: "orders", Message: &Trace{Partition: 1, Offset: 4998}}},
		{"trace-ticket", "what happened to ticket 906", request{Opcode: OpTrace, Correlation: 7, Key: "orders", Message: &Trace{Partition: 1, Kind: TraceTicket, Offset: 906}}},
		{"trace-key", "messages of a key among the last 1,000", request{Opcode: OpTrace, Correlation: 8, Key: "orders",
			Message: &Trace{Partition: 1, Kind: TraceKey, Value: "k", From: Last(1000), To: End, Limit: 50}}},
		{"trace-header", "messages with a header of that value", request{Opcode: OpTrace, Correlation: 9, Key: "orders",
			Message: &Trace{Partition: 1, Kind: TraceHeader, Name: "order", Value: "42", To: End}}},
		{"trace-reply", "a life, and more behind it", response{Opcode: OpTrace, Correlation: 6, Items: 4, Message: &TraceReply{More: true, Next: 4999, Events: []TraceEvent{
			{Kind: TracePublished, At: at, Index: 901, Offset: 4998, Actor: "example"},
			{Kind: TraceDelivered, At: at + 1, Index: 902, Offset: 4998, Attempt: 1, Lease: 1 << 32, Until: at + 30_000_000_001, Subscription: "mailers", Actor: "mailer-1"},
			{Kind: TraceNacked, At: at + 2, Index: 903, Offset: 4998, Attempt: 1, Lease: 1 << 32, Until: at + 1_000_000_002, Subscription: "mailers", Actor: "mailer-1", Reason: "smtp: 421"},
			{Kind: TraceAcked, At: at + 3, Index: 910, Offset: 4998, Attempt: 2, Lease: 1<<32 + 9, Subscription: "#3"}}}}},
	}
}
