package protocol_test

import (
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
	"github.com/millrace-mq/millrace/test/wiretest"
)

// fitsFrame checks that a reply is one that every reader of frames takes.
func fitsFrame(t *testing.T, what string, m message) {
	t.Helper()
	require.LessOrEqual(t, HeaderSize+len(m.AppendTo(nil)), MaxControlFrame, what)
}

func text(n int) string { return strings.Repeat("x", n) }

func TestPagesAreCutBeforeTheyExceedAFrame(t *testing.T) {
	t.Run("peek", func(t *testing.T) {
		m := PeekReply{Items: slices.Repeat([]PeekItem{{Holder: text(MaxHolder)}}, MaxPeekItems)}
		require.Len(t, m.AppendTo(nil), 45_812, "as MaxPeekItems says")
		fitsFrame(t, "peek", &m)
	})
	t.Run("trace", func(t *testing.T) {
		var m TraceReply
		for m.AddIfFits(TraceEvent{Subscription: text(MaxGroup), Actor: text(MaxHolder), Reason: text(MaxReason)}) {
			require.Equal(t, m.Size(), len(m.AppendTo(nil)))
		}
		require.Len(t, m.Events, 42)
		fitsFrame(t, "trace", &m)
		for m.AddIfFits(TraceEvent{}) {
		}
		require.LessOrEqual(t, maxPayload-m.Size(), minTraceEventSize, "what is left has room for no event at all")
		fitsFrame(t, "trace", &m)
		var short TraceReply
		for short.AddIfFits(TraceEvent{Subscription: "mailers", Actor: "mailer-1", Reason: "smtp: 421"}) {
		}
		require.Len(t, short.Events, MaxTraceEvents)
	})
	t.Run("subscriptions", func(t *testing.T) {
		var m SubscriptionListReply
		for m.AddIfFits(longestSubscription(0)) {
			require.Equal(t, m.Items[0].Size(), len(m.Items[0].AppendTo(nil)))
		}
		require.Len(t, m.Items, MaxListSubscriptions, "a page of the longest names is a whole page")
		fitsFrame(t, "subscriptions", &m)
		m.Items = m.Items[:0]
		for m.AddIfFits(longestSubscription(100)) {
		}
		require.Greater(t, len(m.Items), 1)
		require.Less(t, len(m.Items), MaxListSubscriptions)
		fitsFrame(t, "subscriptions with partitions", &m)
	})
	t.Run("schedules", func(t *testing.T) {
		m := ScheduleListReply{Bars: make([]uint64, maxBars)}
		for m.AddIfFits(ScheduleItem{Key: text(MaxScheduleKey + 1)}) {
			require.Len(t, m.Items[len(m.Items)-1].Key, MaxScheduleKey)
		}
		require.Len(t, m.Items, MaxScheduleItems)
		fitsFrame(t, "schedules", &m)
		require.NoError(t, new(ScheduleListReply).Decode(m.AppendTo(nil)))
	})
}

func longestSubscription(partitions int) SubscriptionInfo {
	return SubscriptionInfo{Spec: SubscriptionSpec{Name: text(MaxGroup), DeadLetter: text(MaxName), Settings: make(SubscriptionSettings, len(QueueSettings))},
		Partitions: make([]SubscriptionPartition, partitions)}
}

// TestAnEmptyPageHasRoomForAnything or asking again from where a page was cut would give an
// empty one for ever.
func TestAnEmptyPageHasRoomForAnything(t *testing.T) {
	huge := text(70_000)
	require.True(t, new(TraceReply).AddIfFits(TraceEvent{Subscription: huge, Actor: huge, Reason: huge}))
	require.True(t, new(ScheduleListReply).AddIfFits(ScheduleItem{Key: huge}))
	require.True(t, new(SettleRecord).AddIfFits(Settled{Reason: huge}))
	one := longestSubscription(MaxSubscriptionPartitions)
	require.True(t, new(SubscriptionListReply).AddIfFits(one))
	fitsFrame(t, "a subscription in as many partitions as one message tells", &one)
}

func TestARefusalOfEveryItemFitsAFrameAndLosesNone(t *testing.T) {
	var m, got SettleReply
	for i := range MaxSettleItems {
		m.Refuse(uint32(i), LeaseLost, strings.Repeat("€", 1000))
	}
	fitsFrame(t, "refusals", &m)
	require.NoError(t, got.Decode(m.AppendTo(nil)))
	require.Len(t, got.Refused, MaxSettleItems)
	for i, r := range got.Refused {
		require.Equal(t, uint32(i), r.Item)
		require.Equal(t, LeaseLost, r.Status)
		require.Equal(t, i < MaxSettleDetails, r.Detail != "")
	}
}

func TestASettleRecordTakesWhatFitsAndNothingIsLost(t *testing.T) {
	for _, c := range []struct{ reason, want int }{{0, MaxSettled}, {MaxReason, 61}, {MaxReason + 500, 61}, {100, (MaxControlBody - 8) / (minSettledSize + 100)}} {
		var m SettleRecord
		m.Reset(3)
		for m.AddIfFits(Settled{Verb: SettledRetry, Records: 1, Reason: text(c.reason)}) {
			require.Equal(t, m.Size(), countedSize(&m))
			require.LessOrEqual(t, countedSize(&m), MaxControlBody)
		}
		require.Len(t, m.Items, c.want, "reasons of %d bytes", c.reason)
		body := m.AppendTo(nil)
		require.Len(t, body, m.Size())
		require.NotPanics(t, func() { AppendControl(nil, ControlSettle, nil, body) })
		var got SettleRecord
		require.NoError(t, got.Decode(body), "what was written can be replayed")
		require.Equal(t, m.Items, got.Items)
		require.False(t, got.AddIfFits(Settled{Reason: text(c.reason)}), "a record that was read knows that it is full")
		m.Reset(4)
		require.Equal(t, SettleRecord{Generation: 4, Items: m.Items}, m)
		require.True(t, m.AddIfFits(Settled{}), "an empty record has room again")
	}
}

func TestTheLargestRecordsOfQueuesFitAControlRecord(t *testing.T) {
	for op, m := range map[ControlOpcode]message{
		ControlLease:  &LeaseRecord{Holder: text(MaxHolder), Grants: make([]Grant, MaxGrants)},
		ControlSubscr: &SubscriptionRecord{Spec: longestSubscription(0).Spec},
		ControlCancel: &CancelRecord{},
	} {
		body := m.AppendTo(nil)
		require.LessOrEqual(t, len(body), MaxControlBody)
		f := Frame(AppendControl(nil, op, make([]byte, 255), body))
		require.LessOrEqual(t, len(f), MaxControlFrame)
		got := messages()[annotate.BodyOf(op).Name]
		require.NoError(t, got.Decode(f.Body()))
		require.Equal(t, m, got)
	}
	require.Len(t, (&LeaseRecord{Holder: text(MaxHolder), Grants: make([]Grant, MaxGrants)}).AppendTo(nil), 22_226, "as MaxGrants says")
	require.Nil(t, annotate.BodyOf(ControlSchedule))
	require.Nil(t, annotate.BodyOf(ControlOpcode(99)))
}

// TestASettleOfAsManyItemsAsAllowedFitsAFrame: the client may fill a request up.
func TestASettleOfAsManyItemsAsAllowedFitsAFrame(t *testing.T) {
	fitsFrame(t, "items without reasons", &Settle{Items: make([]SettleItem, MaxSettleItems)})
	var table []byte
	for range (MaxControlFrame - HeaderSize) / GrantSize {
		table = (&Grant{Records: 1}).AppendTo(table)
	}
	list, err := DecodeGrants(nil, table)
	require.NoError(t, err)
	require.Len(t, list, 2977, "as the comment of Grant says")
	require.LessOrEqual(t, MaxGrants, len(list))
}

func TestSettlesAndLeasesAreReadWithoutAllocationsOnceWarm(t *testing.T) {
	settle := (&Settle{Subscription: 1, Items: make([]SettleItem, 100)}).AppendTo(nil)
	lease := (&LeaseRecord{Grants: make([]Grant, 100)}).AppendTo(nil)
	record := (&SettleRecord{Items: make([]Settled, 100)}).AppendTo(nil)
	var s Settle
	var l LeaseRecord
	var r SettleRecord
	var grants []Grant
	table := (&Grant{1, 2, 3, 4}).AppendTo((&Grant{5, 6, 7, 8}).AppendTo(nil))
	out := make([]byte, 0, 1<<16)
	read := func() {
		err := s.Decode(settle)
		if err == nil {
			err = l.Decode(lease)
		}
		if err == nil {
			err = r.Decode(record)
		}
		if err == nil {
			grants, err = DecodeGrants(grants[:0], table)
		}
		if err != nil {
			t.Fatal(err)
		}
		r.Reset(1)
		for range 100 {
			r.AddIfFits(Settled{Verb: SettledAcked, Records: 1})
		}
		r.AppendTo(l.AppendTo(s.AppendTo(out[:0])))
	}
	read()
	require.Zero(t, testing.AllocsPerRun(100, read))
}

func TestADecoderThatIsUsedAgainKeepsNothingOfTheMessageBefore(t *testing.T) {
	s := Settle{9, make([]SettleItem, 5)}
	require.NoError(t, s.Decode((&Settle{1, []SettleItem{{SettleAck, 1, 2, 3, 0, ""}}}).AppendTo(nil)))
	require.Equal(t, Settle{1, []SettleItem{{SettleAck, 1, 2, 3, 0, ""}}}, s)
	l := LeaseRecord{Holder: "old", Grants: make([]Grant, 5)}
	require.NoError(t, l.Decode((&LeaseRecord{Generation: 1}).AppendTo(nil)))
	require.Empty(t, l.Grants)
	require.Empty(t, l.Holder)
	r := SettleReply{make([]SettleRefusal, 5)}
	require.NoError(t, r.Decode((&SettleReply{}).AppendTo(nil)))
	require.Empty(t, r.Refused)
}

func TestLanesReadBackAndTheirSharesAreAHundred(t *testing.T) {
	sum := uint32(0)
	for l := range Lanes {
		got, err := ParseLane(l.String())
		require.NoError(t, err)
		require.Equal(t, l, got)
		require.NotZero(t, LaneWeights[l], "no lane is starved")
		if l > 0 {
			require.Less(t, LaneWeights[l], LaneWeights[l-1])
		}
		sum += LaneWeights[l]
	}
	require.Equal(t, uint32(100), sum)
	_, err := ParseLane("urgent")
	require.ErrorIs(t, err, BadRequest)
	require.Equal(t, LaneNormal, (&Prelude{Lane: LaneCritical}).EffectiveLane(), "a frame that names none travels as normal, though the zero lane is critical")
	require.Equal(t, LaneCritical, (&Prelude{Flags: FlagLane}).EffectiveLane())
}

func TestAccountsAddUpAndStayBalanced(t *testing.T) {
	a := QueueCounts{21, 1, 2, 3, 4, 5, 6}
	require.True(t, a.Balanced())
	b := a
	b.Add(a)
	require.Equal(t, QueueCounts{42, 2, 4, 6, 8, 10, 12}, b)
	require.Zero(t, b.Filtered())
	filtered, off := QueueCounts{Accepted: 3, Acked: 1}, QueueCounts{Retrying: 1}
	require.True(t, filtered.Balanced())
	require.EqualValues(t, 2, filtered.Filtered())
	require.False(t, off.Balanced())
}

func TestSubscriptionSettingsHaveDefaultsAndOverrides(t *testing.T) {
	m := SubscriptionSettings{{SettingMaxAttempts, 9}}
	require.NoError(t, m.Check())
	require.Equal(t, uint64(9), m.Get(SettingMaxAttempts))
	require.Equal(t, uint64(30_000), m.Get(SettingVisibility))
	require.NoError(t, SubscriptionSettings{{SettingBackoffMin, 70_000}, {SettingBackoffMax, 80_000}}.Check())
	require.ErrorIs(t, TopicSettings{{SettingVisibility, 30_000}}.Check(), BadRequest, "a topic has none of a subscription's settings")
	require.NoError(t, (&SubscriptionSpec{Name: "a", DeadLetter: NoDeadLetter}).Check())
	require.NoError(t, (&QueueSubscribe{Consumer: 1, Holder: text(MaxHolder), Spec: SubscriptionSpec{Name: "a"}}).Check())
}

// TestRefusalsOfTimesDoNotClaimALimitThatWasKept: "5 exceeds the limit of 9" would be nonsense.
func TestRefusalsOfTimesDoNotClaimALimitThatWasKept(t *testing.T) {
	one := appendRecord(nil, nil, []byte("v"), nil)
	for _, p := range []Prelude{{Flags: FlagDeliverAt}, {Flags: FlagExpireAt}, {Flags: FlagDeliverAt | FlagExpireAt, DeliverAt: 9, ExpireAt: 5},
		{Flags: FlagDeliverAt, DeliverAt: math.MaxUint64}} {
		_, err := CheckFrame(wiretest.Frame(p, "", one, 1), DefaultMessageBytes)
		require.ErrorIs(t, err, BadRequest)
		require.NotContains(t, err.Error(), "limit")
	}
}

func TestEndsOfStretchesAreBehindTheLastMessage(t *testing.T) {
	require.Equal(t, uint64(12), (&Grant{Base: 10, Records: 2}).End())
	require.Equal(t, uint64(12), (&Settled{Base: 10, Records: 2}).End())
}

func TestABatchTooLargeForAScheduleRecordIsRefused(t *testing.T) {
	room := MaxDataFrame - HeaderSize - preludeSize(FlagDeliverAt|FlagTicket) - TailSize // it may be carried
	f := Frame(make([]byte, room+1))                                                     // its bytes do not matter to a record
	copy(f, wiretest.Frame(Prelude{Flags: FlagDeliverAt, DeliverAt: at}, "", nil, 1)[:HeaderSize+PreludeSize+8])
	dst, err := AppendSchedule([]byte("prefix"), f)
	require.ErrorIs(t, err, TooLarge)
	require.Equal(t, "prefix", string(dst))
	record, err := AppendSchedule(nil, f[:room])
	require.NoError(t, err)
	record, err = AppendCarried(nil, record, 5, at)
	require.NoError(t, err)
	require.LessOrEqual(t, len(record), MaxDataFrame)
	_, err = AppendCarried(nil, append(record[:len(record):len(record)], 0), 5, at)
	require.ErrorIs(t, err, TooLarge)
}

func TestACarriedRecordHoldsTheSameFrameUnderTheSameTicket(t *testing.T) {
	b := Batch{Prelude: Prelude{Flags: FlagDeliverAt | FlagLane | FlagProducer, DeliverAt: at, Lane: LaneLow}}
	require.NoError(t, b.Add([]byte("k"), []byte("v"), nil))
	f := Frame(b.Seal())
	record, err := AppendSchedule(nil, f)
	require.NoError(t, err)
	first := Frame(record)
	(&Stamp{Timestamp: 4, Index: 12, Term: 1}).Apply(first)
	require.Equal(t, first.Index(), TicketOf(first))
	carried := first
	for n := range uint64(3) { // from place to place
		out, err := AppendCarried(nil, carried, TicketOf(carried), at+n)
		require.NoError(t, err)
		_, err = CheckStored(out, MaxDataFrame)
		require.NoError(t, err)
		carried = Frame(out)
		require.Equal(t, first.Index(), TicketOf(carried))
		require.Equal(t, at+n, carried.Prelude().DeliverAt)
		held, err := Scheduled(carried)
		require.NoError(t, err)
		require.Equal(t, f, held)
		_, err = CheckFrame(out, MaxMessageBytes)
		require.ErrorIs(t, err, Denied)
	}
}

func TestFramesWithAttributesAreCheckedWithoutAllocations(t *testing.T) {
	b := Batch{Prelude: Prelude{Flags: FlagProducer | FlagDeliverAt | FlagExpireAt | FlagLane, DeliverAt: at, ExpireAt: at + 1, Lane: LaneLow}}
	require.NoError(t, b.Add([]byte("k"), []byte("v"), nil))
	f := b.Seal()
	out := make([]byte, 0, 1<<12)
	require.Zero(t, testing.AllocsPerRun(100, func() {
		if _, err := CheckRun(f, DefaultMessageBytes); err != nil {
			t.Fatal(err)
		}
		record, err := AppendSchedule(out, f)
		if err != nil {
			t.Fatal(err)
		}
		held, err := Scheduled(record)
		if err != nil {
			t.Fatal(err)
		}
		AppendFired(record, held, 906)
	}))
}
