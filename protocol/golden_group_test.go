package protocol_test

import (
	"encoding/binary"

	. "github.com/millrace-mq/millrace/protocol"
)

// groupVectors are a member's life, and what the group commits.
func groupVectors() []vector {
	const me = 0x1122334455667788
	held := []GroupHeld{{"orders", []GroupPartition{{0, 7}, {2, 9}}}}
	summary := GroupSummary{Name: "billing", Phase: GroupStable, Members: 2, Topics: 1, Partitions: 4, Epoch: 12}
	call := func(op Opcode, id uint64, key string, m message) request {
		return request{Opcode: op, Correlation: id, Key: key, Message: m}
	}
	return []vector{
		{"group-join", "a member that is new", call(OpGroupJoin, 1, "billing", &GroupJoin{Member: me, Client: "billing@host-1", Topics: []string{"orders", "refunds"}})},
		{"group-join-again", "it comes back, patient, with an instance name and what it holds", call(OpGroupJoin, 2, "billing", &GroupJoin{Flags: GroupPatient, Member: me, SessionMillis: 45_000,
			Instance: "billing-1", Client: "billing@host-1", Topics: []string{"orders"}, Held: held})},
		{"group-join-reply", "what it is held to", response{Opcode: OpGroupJoin, Correlation: 1, Message: &GroupPush{Epoch: 11, SessionMillis: 6000, HeartbeatMillis: 2000, GraceMillis: 300, HandoffMillis: 700}}},
		{"group-push", "one partition is lost, one is to be given up, two are gained; in one of them the group has never committed", response{Opcode: OpGroupJoin, Correlation: 1, Message: &GroupPush{
			Sequence: 1, Epoch: 12, SessionMillis: 6000, HeartbeatMillis: 2000, GraceMillis: 300, HandoffMillis: 700, Lost: []GroupHeld{{"orders", []GroupPartition{{0, 7}}}}, Revoke: []GroupHeld{{"orders", []GroupPartition{{2, 9}}}},
			Assign: []GroupAssigned{{"orders", []GroupStart{{3, 10, 4999}}}, {"refunds", []GroupStart{{0, 1, NoStop}}}}}}},
		{"group-push-empty", "nothing changes", response{Opcode: OpGroupJoin, Correlation: 1, Message: &GroupPush{Sequence: 2, Epoch: 12, SessionMillis: 6000, HeartbeatMillis: 2000, GraceMillis: 300, HandoffMillis: 700}}},
		{"group-ended", "a response with a status ends the membership", response{Opcode: OpGroupJoin, Status: Fenced, Correlation: 1,
			Error: &Error{Code: Fenced, Detail: "member 1 of group \"billing\" was silent for too long", Hint: "join again"}}},
		{"group-heartbeat", "push 2 was followed; this is all that it holds", call(OpGroupHeartbeat, 3, "billing", &GroupHeartbeat{Member: me, Sequence: 2, Told: true, Held: held})},
		{"group-heartbeat-short", "alive", call(OpGroupHeartbeat, 4, "billing", &GroupHeartbeat{Member: me, Sequence: 2})},
		{"group-heartbeat-reply", "success without payload", response{Opcode: OpGroupHeartbeat, Correlation: 3}},
		{"group-released", "partition 2 is given up", call(OpGroupReleased, 5, "billing", &GroupReleased{me, []GroupHeld{{"orders", []GroupPartition{{2, 9}}}}})},
		{"group-released-reply", "success without payload", response{Opcode: OpGroupReleased, Correlation: 5}},
		{"group-leave", "it stops", call(OpGroupLeave, 6, "billing", &GroupReleased{Member: me})},
		{"group-leave-reply", "the last thing that concerns the membership", response{Opcode: OpGroupLeave, Correlation: 6}},
		{"group-delete", "the group is forgotten in all partitions", call(OpGroupDelete, 9, "billing", nil)},
		{"group-delete-reply", "it was in four", response{Opcode: OpGroupDelete, Correlation: 9, Message: &GroupDeleted{4}}},
		{"offset-delete", "the group is forgotten in partition 3", call(OpOffsetDelete, 9, "orders", &Committed{"billing", []uint32{3}})},
		{"offset-delete-reply", "it was there", response{Opcode: OpOffsetDelete, Correlation: 9, Message: &GroupDeleted{1}}},
		{"group-subscribe", "from where the group stands, under epoch 10", request{Opcode: OpGroupSubscribe, Correlation: 7, Handle: 1,
			Message: &GroupSubscribe{"billing", 10, Subscribe{Subscription: 9, From: At(4999), Credit: 1 << 20}}}},
		{"group-subscribe-reply", "as of SUBSCRIBE", response{Opcode: OpGroupSubscribe, Correlation: 7, Message: &SubscribeReply{Start: 4999, Stop: NoStop, End: 5000, Epoch: 2}}},
		{"group-subscribe-ended", "another member owns the partition now", response{Opcode: OpGroupSubscribe, Status: Fenced, Correlation: 7, Error: &Error{Code: Fenced, Detail: "epoch 10, the newest is 11"}}},
		{"group-failing", "a record holds up partition 2", call(OpGroupFailing, 16, "billing",
			&GroupFailing{me, []GroupFailure{{"orders", 2, 9, 120, 3, 1500, "no tenant", FailingHandler, 121, false}}})},
		{"group-failing-reply", "success without payload", response{Opcode: OpGroupFailing, Correlation: 16}},
		{"group-dead-letter", "the member gives that record up", call(OpGroupDeadLetter, 17, "orders", &GroupDeadLetter{2, "billing", 9, 120, 4, 3000, "biller", "no tenant"})},
		{"group-dead-letter-reply", "the letter is durable", response{Opcode: OpGroupDeadLetter, Correlation: 17}},
		{"group-dead-letters", "the member gives two records up", call(OpGroupDeadLetters, 19, "orders",
			&GroupDeadLetters{2, "billing", 9, "biller", []GroupLetter{{121, 1, 0, "no tenant"}, {125, 1, 0, "not JSON"}}})},
		{"group-dead-letters-reply", "the letters are durable", response{Opcode: OpGroupDeadLetters, Correlation: 19}},
		{"group-resume", "the member is about to read from its stored offset",
			call(OpGroupResume, 18, "orders", &GroupResume{2, "billing", 9, 100, LetterPosition{}})},
		{"group-resume-reply", "offset 120 has a letter", response{Opcode: OpGroupResume, Correlation: 18,
			Message: &GroupResumeReply{LogEpoch: 2, Intact: 100, Latest: 100, Letters: []uint64{120}}}},
		{"commit", "two partitions, under their epochs", call(OpCommit, 8, "orders", &Commit{"billing", []GroupStart{{0, 7, 123}, {3, 10, 5000}}})},
		{"commit-reply", "all of it is durable", response{Opcode: OpCommit, Correlation: 8, Message: &SettleReply{}}},
		{"commit-reply-refused", "item 1 is not applied", response{Opcode: OpCommit, Correlation: 8, Items: 1, Message: &SettleReply{[]SettleRefusal{{1, Fenced, "epoch 10, the newest is 11"}}}}},
		{"committed", "of two partitions", call(OpCommitted, 9, "orders", &Committed{"billing", []uint32{0, 3}})},
		{"committed-reply", "of the second one nothing", response{Opcode: OpCommitted, Correlation: 9, Items: 2, Message: &CommittedReply{[]GroupStart{{0, 7, 123}, {3, 0, NoStop}}}}},
		{"seek", "back to the last hundred of partition 3, to look", call(OpSeek, 10, "orders", &Seek{"billing", SeekPreview, []OffsetsItem{{3, Last(100)}}})},
		{"seek-reply", "where it was and would be", response{Opcode: OpSeek, Correlation: 10, Items: 1, Message: &SeekReply{[]SeekItem{{3, 5000, 4900}}}}},
		{"group-list", "at most 2 names behind alerts", call(OpGroupList, 11, "", &TopicList{After: "alerts", Limit: 2})},
		{"group-list-reply", "a page, and more behind it", response{Opcode: OpGroupList, Correlation: 11, Items: 1, Message: &GroupListReply{true, []GroupSummary{summary}}}},
		{"group-describe", "members behind number 5, then partitions from orders/2 on", call(OpGroupDescribe, 12, "billing", &GroupDescribe{Member: 5, Topic: "orders", Partition: 2, Limit: 10})},
		{"group-describe-reply", "a member and two partitions", response{Opcode: OpGroupDescribe, Correlation: 12, Items: 3, Message: &GroupInfo{Summary: summary, Targets: 12, Moves: 3, Granted: 9, Forced: 1,
			Failed: 2, Expired: 4, More: true, Members: []GroupMember{{me, "billing-1", "billing@host-1", GroupWaiting, at, at + 6_000_000_000, 6000, 1250, 2, 1}}, Partitions: []GroupOwnership{
				{"orders", 2, 9, me, me, false, 4900, 5000, 100, 1500}, {"orders", 3, 10, 0, me, true, NoStop, 0, 0, LagUnknownMillis}}}}},
	}
}

func groupSamples() map[string]message {
	held := []GroupHeld{{"t", []GroupPartition{{1, 2}}}}
	summary := GroupSummary{"g", GroupStable, 1, 2, 3, 4}
	return map[string]message{
		"GroupHeld": &held[0], "GroupAssigned": &GroupAssigned{"t", []GroupStart{{1, 2, 3}}}, "GroupJoin": &GroupJoin{1, 2, 3, "i", "c", []string{"t"}, held},
		"GroupPush":      &GroupPush{1, 2, 3, 4, 5, 6, held, held, []GroupAssigned{{"t", []GroupStart{{1, 2, 3}}}}},
		"GroupHeartbeat": &GroupHeartbeat{1, 2, true, held}, "GroupReleased": &GroupReleased{1, held}, "GroupSubscribe": &GroupSubscribe{"g", 1, Subscribe{1, 1, At(3), true, End, 5}},
		"Commit": &Commit{"g", []GroupStart{{1, 2, 3}}}, "Committed": &Committed{"g", []uint32{1}}, "CommittedReply": &CommittedReply{[]GroupStart{{1, 2, 3}}},
		"Seek": &Seek{"g", 1, []OffsetsItem{{1, At(2)}}}, "SeekReply": &SeekReply{[]SeekItem{{1, 2, 3}}}, "GroupSummary": &summary, "GroupListReply": &GroupListReply{true, []GroupSummary{summary}},
		"GroupDescribe": &GroupDescribe{1, "t", 2, 3}, "OwnerRecord": &OwnerRecord{"g", 1, 2, "i"}, "GroupDeleted": &GroupDeleted{1},
		"GroupInfo": &GroupInfo{summary, 1, 2, 3, 4, 5, 6, true, []GroupMember{{1, "i", "c", GroupAbsent, 2, 3, 4, 5, 6, 7}}, []GroupOwnership{{"t", 1, 2, 3, 4, true, 5, 6, 7, 8}}},
	}
}

// heldOver makes lists over two topics of so many partitions together.
func heldOver(of func([]GroupHeld) message) func(n int) message {
	return func(n int) message {
		return of([]GroupHeld{{"a", make([]GroupPartition, 1)}, {"b", make([]GroupPartition, n-1)}})
	}
}

// groupRejects claim more than they hold, or more together than each list alone may.
func groupRejects() []reject {
	count := func(prefix int, n uint32, rest int) []byte {
		return append(binary.BigEndian.AppendUint32(make([]byte, prefix), n), make([]byte, rest)...)
	}
	return []reject{
		{"commit-count", "5 items of 16 bytes in 64 bytes", "Commit", BadRequest, count(2, 5, 64)},
		{"commit-count-largest", "2^32 − 1 items", "Commit", BadRequest, count(2, 1<<32-1, 64)},
		{"committed-count", "17 partitions of 4 bytes in 64 bytes", "Committed", BadRequest, count(2, 17, 64)},
		{"seek-count", "5 positions of 13 bytes in 64 bytes", "Seek", BadRequest, count(4, 5, 64)},
		{"seek-position-kind", "a position of an unknown kind", "Seek", BadRequest, (&Seek{Items: []OffsetsItem{{0, Position{Kind: 5}}}}).AppendTo(nil)},
		{"group-subscribe-position-kind", "a position of an unknown kind", "GroupSubscribe", BadRequest, (&GroupSubscribe{Subscribe: Subscribe{From: Position{Kind: 5}}}).AppendTo(nil)},
		{"group-join-topics", "33 topics in 64 bytes", "GroupJoin", BadRequest, count(18, 33, 64)},
		{"group-join-held-largest", "2^32 − 1 lists", "GroupJoin", BadRequest, append(count(18, 0, 0), count(0, 1<<32-1, 64)...)},
		{"group-heartbeat-held", "4,097 partitions in two lists, all of them there", "GroupHeartbeat", BadRequest,
			heldOver(func(l []GroupHeld) message { return &GroupHeartbeat{Held: l} })(MaxGroupHeld + 1).AppendTo(nil)},
		{"group-push-assign", "2^31 lists", "GroupPush", BadRequest, append(count(32, 0, 4), count(0, 1<<31, 64)...)},
		{"group-info-members", "2 members of at least 45 bytes in 64 bytes", "GroupInfo", BadRequest, count(72, 2, 64)},
	}
}
