package protocol_test

import (
	"encoding/binary"
	"math"
	"slices"
	"strings"

	. "github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/wiretest"
)

// attributeRejects are frames whose prelude says what cannot be, and SCHEDULE records that hold no
// frame.
func attributeRejects() []reject {
	one := appendRecord(nil, []byte("k"), []byte("value"), nil)
	with := func(p Prelude) []byte { return wiretest.Frame(p, "", one, 1) }
	control := func(body []byte) []byte {
		return wiretest.Frame(Prelude{Opcode: ControlSchedule, Flags: FlagDeliverAt, DeliverAt: at}, "", body, 0)
	}
	good := with(Prelude{Flags: FlagDeliverAt, DeliverAt: at})
	return []reject{
		{"ticket-from-client", "tickets are the broker's", "frame", Denied, with(Prelude{Flags: FlagTicket, Ticket: 906})},
		{"ticket-announced", "flag 0x10 over a record: what the ticket is does not matter", "frame", Denied, wiretest.Changed(wiretest.Frame(Prelude{}, "", one, 1), HeaderSize+1, 0x10, true)},
		{"ticket-in-codec", "compressed or not", "frame", Denied, wiretest.Frame(Prelude{Codec: 1, Flags: FlagTicket, Ticket: 1}, "", one, 1)},
		{"lane-5", "there are lanes 0 to 4", "frame", BadRequest, with(Prelude{Flags: FlagLane, Lane: 5})},
		{"lane-255", "the largest number", "frame", BadRequest, with(Prelude{Flags: FlagLane, Lane: 255})},
		{"lane-5-opaque", "of whatever layout", "frame", BadRequest, wiretest.Frame(Prelude{Layout: LayoutOpaque, Flags: FlagLane, Lane: 5}, "", one, 1)},
		{"deliver-at-0", "no time", "frame", BadRequest, with(Prelude{Flags: FlagDeliverAt})},
		{"deliver-at-negative", "2^63: before 1970 as a signed number", "frame", BadRequest, with(Prelude{Flags: FlagDeliverAt, DeliverAt: 1 << 63})},
		{"deliver-at-largest", "2^64 − 1", "frame", BadRequest, with(Prelude{Flags: FlagDeliverAt, DeliverAt: math.MaxUint64})},
		{"expire-at-0", "no time", "frame", BadRequest, with(Prelude{Flags: FlagExpireAt})},
		{"expire-at-negative", "2^63: before 1970 as a signed number", "frame", BadRequest, with(Prelude{Flags: FlagExpireAt, ExpireAt: 1 << 63})},
		{"expire-before-due", "expireAt is one less than deliverAt", "frame", BadRequest, with(Prelude{Flags: FlagDeliverAt | FlagExpireAt, DeliverAt: at, ExpireAt: at - 1})},
		{"expire-when-due", "expireAt equals deliverAt", "frame", BadRequest, with(Prelude{Flags: FlagDeliverAt | FlagExpireAt, DeliverAt: at, ExpireAt: at})},
		{"run-second-lane-5", "the second of two frames: nothing of the run is appended", "run", BadRequest, slices.Concat(wiretest.Frame(Prelude{}, "", one, 1), with(Prelude{Flags: FlagLane, Lane: 5}))},
		{"schedule-from-client", "a client sends the frame, and the broker makes the record", "frame", Denied, control(good)},
		{"scheduled-empty", "a SCHEDULE record of nothing", "scheduled", BadFrame, control(nil)},
		{"scheduled-cut", "the frame lacks its last byte", "scheduled", BadFrame, control(good[:len(good)-1])},
		{"scheduled-trailing", "one byte behind the frame", "scheduled", BadFrame, control(append(slices.Clone(good), 0))},
		{"scheduled-damaged", "the record's check holds, the frame's does not", "scheduled", BadChecksum, control(wiretest.Changed(good, 60, 0xAA, false))},
		{"scheduled-control", "a control record in the place of messages", "scheduled", BadFrame, control(wiretest.Frame(Prelude{Opcode: ControlNoop}, "", nil, 0))},
		{"scheduled-too-large", "a frame that announces 2^32 − 1 bytes", "scheduled", TooLarge, control(append(wiretest.Head(0x01, 0, math.MaxUint32, 1), 0))},
	}
}

// queueRejects are payloads of queues, schedules and traces that decode and cannot be, or claim
// more than they hold.
func queueRejects() []reject {
	count := func(prefix int, n uint32, rest int) []byte {
		return append(binary.BigEndian.AppendUint32(make([]byte, prefix), n), make([]byte, rest)...)
	}
	spec := func(change func(m *SubscriptionSpec)) []byte {
		m := SubscriptionSpec{Name: "mailers"}
		change(&m)
		return m.AppendTo(nil)
	}
	subscribe := func(change func(m *QueueSubscribe)) []byte {
		m := QueueSubscribe{Consumer: 1, Spec: SubscriptionSpec{Name: "mailers"}}
		change(&m)
		return m.AppendTo(nil)
	}
	settle := func(it SettleItem) []byte { return (&Settle{Items: []SettleItem{it}}).AppendTo(nil) }
	grant := func(g Grant) []byte { return g.AppendTo(nil) }
	set := func(s ...Setting) []byte { return spec(func(m *SubscriptionSpec) { m.Settings = s }) }
	return []reject{
		{"leases-cut", "21 of 22 bytes", "leases", BadRequest, make([]byte, GrantSize-1)},
		{"leases-trailing", "one byte behind an entry", "leases", BadRequest, append(grant(Grant{1, 2, 3, 1}), 0)},
		{"leases-of-nothing", "an entry of 0 messages", "leases", BadRequest, grant(Grant{1, 2, 0, 1})},
		{"leases-wrap", "2 messages from offset 2^64 − 1", "leases", BadRequest, grant(Grant{1, math.MaxUint64, 2, 1})},
		{"settle-count", "3 items of at least 27 bytes in 64 bytes", "Settle", BadRequest, count(4, 3, 64)},
		{"settle-count-over", "1,001 items, all of them there", "Settle", BadRequest, count(4, MaxSettleItems+1, (MaxSettleItems+1)*minSettleItemSize)},
		{"settle-count-largest", "2^32 − 1 items", "Settle", BadRequest, count(4, math.MaxUint32, 64)},
		{"settle-verb-0", "no verb", "checkedSettle", BadRequest, settle(SettleItem{Lease: 1, Records: 1})},
		{"settle-verb-7", "an unknown verb", "checkedSettle", BadRequest, settle(SettleItem{Verb: 7, Lease: 1, Records: 1})},
		{"settle-of-nothing", "0 messages with another verb than extend", "checkedSettle", BadRequest, settle(SettleItem{Verb: SettleAck, Lease: 1, Base: 7})},
		{"settle-wraps", "2 messages from offset 2^64 − 1", "checkedSettle", BadRequest, settle(SettleItem{Verb: SettleAck, Lease: 1, Base: math.MaxUint64, Records: 2})},
		{"settle-reason", "a reason of 1,025 bytes", "checkedSettle", TooLarge, settle(SettleItem{Verb: SettleNack, Lease: 1, Records: 1, Reason: strings.Repeat("r", MaxReason+1)})},
		{"settlereply-count", "9 refusals of at least 8 bytes in 64 bytes", "SettleReply", BadRequest, count(0, 9, 64)},
		{"peekreply-count", "3 messages of at least 29 bytes in 64 bytes", "PeekReply", BadRequest, count(8, 3, 64)},
		{"subscriptionlistreply-count", "one subscription of at least 95 bytes in 64 bytes", "SubscriptionListReply", BadRequest, count(1, 1, 64)},
		{"schedulelistreply-bars", "9 bars of 8 bytes in 64 bytes", "ScheduleListReply", BadRequest, count(24, 9, 64)},
		{"schedulelistreply-count", "3 batches of at least 28 bytes in 64 bytes", "ScheduleListReply", BadRequest, append(count(24, 0, 1), count(0, 3, 64)...)},
		{"tracereply-count", "2 events of at least 49 bytes in 64 bytes", "TraceReply", BadRequest, count(9, 2, 64)},
		{"leaserecord-count", "3 grants of 22 bytes in 64 bytes", "LeaseRecord", BadRequest, count(22, 3, 64)},
		{"settlerecord-count", "2 items of at least 33 bytes in 64 bytes", "SettleRecord", BadRequest, count(4, 2, 64)},
		{"trace-position-kind", "a position of an unknown kind", "Trace", BadRequest, (&Trace{From: Position{Kind: 5}}).AppendTo(nil)},
		{"queuesubscribe-consumer-0", "a consumer without number", "checkedQueueSubscribe", BadRequest, subscribe(func(m *QueueSubscribe) { m.Consumer = 0 })},
		{"queuesubscribe-flags", "an undefined flag", "checkedQueueSubscribe", Unsupported, subscribe(func(m *QueueSubscribe) { m.Flags = 2 })},
		{"queuesubscribe-holder", "a name of 201 bytes", "checkedQueueSubscribe", TooLarge, subscribe(func(m *QueueSubscribe) { m.Holder = strings.Repeat("h", MaxHolder+1) })},
		{"queuesubscribe-holder-escape", "a name that would move a terminal's cursor", "checkedQueueSubscribe", BadRequest, subscribe(func(m *QueueSubscribe) { m.Holder = "\x1b[2J" })},
		{"queuesubscribe-name", "a subscription without name", "checkedQueueSubscribe", BadName, subscribe(func(m *QueueSubscribe) { m.Spec.Name = "" })},
		{"subscription-kind-2", "an unknown kind", "checkedSubscriptionSpec", BadRequest, spec(func(m *SubscriptionSpec) { m.Kind = 2 })},
		{"subscription-name-long", "a name of 256 bytes", "checkedSubscriptionSpec", BadName, spec(func(m *SubscriptionSpec) { m.Name = strings.Repeat("s", MaxGroup+1) })},
		{"subscription-dead-letter", "a dead-letter topic that leaves the directory", "checkedSubscriptionSpec", BadName, spec(func(m *SubscriptionSpec) { m.DeadLetter = "../x" })},
		{"subscription-dead-letter-own", "one of the broker's own topics", "checkedSubscriptionSpec", BadName, spec(func(m *SubscriptionSpec) { m.DeadLetter = "_millrace" })},
		{"subscription-setting-unknown", "a setting that nobody has defined", "checkedSubscriptionSpec", BadRequest, set(Setting{999, 1})},
		{"subscription-setting-of-topic", "a setting of topics", "checkedSubscriptionSpec", BadRequest, set(Setting{SettingRetention, 1})},
		{"subscription-setting-twice", "one setting twice", "checkedSubscriptionSpec", BadRequest, set(Setting{SettingOrdered, 1}, Setting{SettingOrdered, 1})},
		{"subscription-visibility-0", "below the least value", "checkedSubscriptionSpec", BadRequest, set(Setting{SettingVisibility, 0})},
		{"subscription-backoff", "the least pause is longer than the longest", "checkedSubscriptionSpec", BadRequest, set(Setting{SettingBackoffMin, 60_001}, Setting{SettingBackoffMax, 60_000})},
	}
}
