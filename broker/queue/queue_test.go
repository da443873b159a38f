package queue

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/soak"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const second = int64(1e9)

// plain is a subscription with its default settings.
func plain() Config { return ConfigOf("t", &protocol.SubscriptionSpec{}) }

// take leases up to n messages for a consumer.
func take(q *Queue, consumer uint64, n int, now int64) []protocol.Grant {
	var rec protocol.LeaseRecord
	var settled protocol.SettleRecord
	q.Lease(LeaseRequest{Consumer: consumer, Holder: fmt.Sprint("c", consumer), Credit: n, Term: 1}, Filter{}, now, &rec, &settled)
	return rec.Grants
}

// say settles all of a grant.
func say(t *testing.T, q *Queue, consumer uint64, verb protocol.SettleVerb, g protocol.Grant, millis uint32, now int64) protocol.Settled {
	t.Helper()
	var rec protocol.SettleRecord
	it := protocol.SettleItem{Verb: verb, Lease: g.Lease, Base: g.Base, Records: g.Records, Millis: millis, Reason: "why"}
	require.NoError(t, q.Settle(consumer, &it, now, &rec))
	require.Len(t, rec.Items, 1)
	return rec.Items[0]
}

func tick(q *Queue, now int64) []protocol.Settled {
	var rec protocol.SettleRecord
	for q.Tick(now, 1000, nil, &rec) {
	}
	return rec.Items
}

// N1: ten low messages, then a critical one: it comes first, and none of the ten is lost.
func TestPrioritiesLoseNothing(t *testing.T) {
	r := rand.New(rand.NewPCG(soak.Seed(t), 1))
	q := New(1, 0, wide())
	const many = 5000
	lanes := make([]protocol.Lane, many)
	for o := range lanes {
		lanes[o] = protocol.Lane(r.IntN(int(protocol.Lanes)))
		q.Lane(uint64(o), uint64(o)+1, lanes[o])
		q.Extend(uint64(o) + 1)
	}
	times := make([]int, many)
	latest := [protocol.Lanes]int{-1, -1, -1, -1, -1}
	for q.Ready() > 0 {
		for _, g := range take(q, 1, 1+r.IntN(30), 1) {
			require.Greater(t, int(g.Base), latest[lanes[g.Base]], "a lane is in the order of its offsets")
			for o := g.Base; o < g.End(); o++ {
				times[o]++
				require.Equal(t, lanes[g.Base], lanes[o])
				latest[lanes[o]] = int(o)
			}
			say(t, q, 1, protocol.SettleAck, g, 0, 1)
		}
	}
	for o, n := range times {
		require.Equal(t, 1, n, "offset %d", o)
	}
	require.Equal(t, uint64(many), q.Floor())
}

// N2: two consumers, and two subscriptions, of the same messages do not see each other's leases.
func TestLeasesAreSeparatePerSubscription(t *testing.T) {
	a, b := New(1, 0, plain()), New(2, 0, plain())
	a.Extend(3)
	b.Extend(3)
	ga, gb := take(a, 1, 3, 0), take(b, 1, 3, 0)
	require.Equal(t, uint32(3), ga[0].Records)
	require.Equal(t, uint32(3), gb[0].Records)
	require.NotEqual(t, ga[0].Lease, gb[0].Lease)
	var rec protocol.SettleRecord
	err := b.Settle(1, &protocol.SettleItem{Verb: protocol.SettleAck, Lease: ga[0].Lease, Base: 0, Records: 1}, 1, &rec)
	require.ErrorIs(t, err, protocol.LeaseLost, "a lease of an earlier generation of the name")
	require.Equal(t, uint64(3), b.Counts().Leased)
}

// N3: after its backoff a nacked message is delivered again, with the next attempt and a new lease.
func TestRetryFollowsNackAfterBackoff(t *testing.T) {
	q := New(1, 0, plain())
	q.Extend(1)
	first := take(q, 1, 1, 0)[0]
	s := say(t, q, 1, protocol.SettleNack, first, protocol.BackoffMillis, 5)
	require.Equal(t, uint64(5+second), s.At)
	tick(q, 4+second)
	require.Empty(t, take(q, 2, 1, 4+second), "not before")
	require.Equal(t, 5+second, q.Next())
	tick(q, 5+second)
	again := take(q, 2, 1, 5+second)
	require.Len(t, again, 1)
	require.Equal(t, uint16(2), again[0].Attempt)
	require.NotEqual(t, first.Lease, again[0].Lease)
}

// N4: a message that was rejected, durably, does not hold up the floor.
func TestRejectSettlesMessage(t *testing.T) {
	q := New(1, 0, plain())
	q.Extend(5)
	g := take(q, 1, 5, 0)[0]
	var rec protocol.SettleRecord
	for o := range uint64(5) {
		verb := protocol.SettleAck
		if o == 1 {
			verb = protocol.SettleDead
		}
		require.NoError(t, q.Settle(1, &protocol.SettleItem{Verb: verb, Lease: g.Lease, Base: o, Records: 1}, 1, &rec))
	}
	require.Equal(t, uint64(1), q.Floor(), "its dead letter is not durable")
	require.True(t, q.Died(1, &rec))
	require.Equal(t, uint64(5), q.Floor())
}

// N5: what a consumer has in flight is exact through nacks and retries, and never below zero.
func TestInFlightIsExactThroughRetries(t *testing.T) {
	q := New(1, 0, plain())
	q.Extend(2)
	g := take(q, 1, 2, 0)[0]
	say(t, q, 1, protocol.SettleNack, protocol.Grant{Lease: g.Lease, Base: 0, Records: 1}, 0, 1)
	require.Equal(t, 1, q.InFlight(1))
	again := take(q, 1, 2, 2)[0]
	require.Equal(t, 2, q.InFlight(1))
	say(t, q, 1, protocol.SettleAck, again, 0, 3)
	require.Equal(t, 1, q.InFlight(1))
	var rec protocol.SettleRecord
	require.ErrorIs(t, q.Settle(1, &protocol.SettleItem{Verb: protocol.SettleAck, Lease: again.Lease, Base: 0, Records: 1}, 3, &rec), protocol.LeaseLost)
	require.Equal(t, 1, q.InFlight(1))
	say(t, q, 1, protocol.SettleAck, protocol.Grant{Lease: g.Lease, Base: 1, Records: 1}, 0, 4)
	require.Zero(t, q.InFlight(1))
}

// N9: a long pause does not hold up a short one behind it.
func TestRetryShortDelayDoesNotWaitForLongOne(t *testing.T) {
	q := New(1, 0, plain())
	q.Extend(1000)
	var rec protocol.SettleRecord
	g := take(q, 1, 1000, 0)
	for o := range uint64(1000) {
		it := protocol.SettleItem{Verb: protocol.SettleNack, Lease: g[0].Lease, Base: o, Records: 1, Millis: uint32(2000 - o)}
		require.NoError(t, q.Settle(1, &it, 0, &rec))
	}
	for ms := int64(1001); ms <= 2000; ms++ {
		require.Equal(t, ms*1e6, q.Next())
		tick(q, ms*1e6)
		got := take(q, 1, 5, ms*1e6)
		require.Len(t, got, 1)
		require.Equal(t, uint64(2000-ms), got[0].Base)
	}
}

// N16: no number of attempts makes a pause shorter than the one before, or longer than the longest.
func TestBackoffNeverOverflows(t *testing.T) {
	for _, c := range []Config{
		{BackoffMin: second, BackoffMax: 60 * second},
		{BackoffMin: 1, BackoffMax: math.MaxInt64},
		{BackoffMin: math.MaxInt64, BackoffMax: math.MaxInt64},
		{BackoffMin: 24 * 3600 * second, BackoffMax: 24 * 3600 * second},
	} {
		last := int64(0)
		for n := range uint16(1001) {
			pause := c.backoff(n, 7)
			require.GreaterOrEqual(t, pause, max(last, c.BackoffMin), "attempt %d", n)
			require.LessOrEqual(t, pause, c.BackoffMax)
			last = pause
		}
	}
	c := Config{BackoffMin: second, BackoffMax: 60 * second}
	require.Equal(t, []int64{1, 2, 4, 32, 60, 60}, []int64{c.backoff(1, 0) / second, c.backoff(2, 0) / second, c.backoff(3, 0) / second,
		c.backoff(6, 0) / second, c.backoff(7, 0) / second, c.backoff(65535, 0) / second})
	require.Zero(t, (&Config{BackoffMax: second}).backoff(3, 0))
}

func TestBackoffJitterStaysWithinItsPercent(t *testing.T) {
	c := Config{BackoffMin: 100, BackoffMax: 100, Jitter: 30, Seed: 4}
	low, high := int64(math.MaxInt64), int64(0)
	for o := range uint64(5000) {
		pause := c.backoff(1, o)
		low, high = min(low, pause), max(high, pause)
	}
	require.Equal(t, []int64{70, 100}, []int64{low, high})
}

// A1: retention takes what is in flight; the places are free again and the consumer goes on.
func TestRetentionFreesInFlightSlots(t *testing.T) {
	c := plain()
	c.MaxInFlight = 10
	q := New(1, 0, c)
	q.Extend(10)
	g := take(q, 1, 10, 0)[0]
	require.Empty(t, take(q, 1, 10, 0))
	q.Trim(10)
	q.Extend(20)
	require.Zero(t, q.InFlight(1))
	more := take(q, 1, 10, 1)
	require.Len(t, more, 1)
	require.Equal(t, uint32(10), more[0].Records)
	var rec protocol.SettleRecord
	require.ErrorIs(t, q.Settle(1, &protocol.SettleItem{Verb: protocol.SettleAck, Lease: g.Lease, Base: 0, Records: 10}, 2, &rec), protocol.LeaseLost)
	require.Empty(t, tick(q, math.MaxInt64/2)[1:], "the old lease has no deadline left")
	require.Equal(t, uint64(10), q.Counts().Expired)
}

// A2: a message may be lost as often as attempts allow, and dies with exactly as many.
func TestMaxAttemptsKillsMessageAtLastAttempt(t *testing.T) {
	q := New(1, 0, plain())
	q.Extend(2)
	now := int64(0)
	for attempt := uint16(1); attempt <= 5; attempt++ {
		g := take(q, 1, 2, now)
		require.Len(t, g, 1)
		require.Equal(t, attempt, g[0].Attempt)
		if attempt == 5 {
			say(t, q, 1, protocol.SettleAck, protocol.Grant{Lease: g[0].Lease, Base: 0, Records: 1}, 0, now)
		}
		now += 30 * second
		lost := tick(q, now)
		require.Len(t, lost, 1)
		require.Equal(t, attempt == 5, lost[0].Verb == protocol.SettledDying)
		now = max(now, int64(lost[0].At))
		tick(q, now)
	}
	dying := q.Dying(10, nil)
	require.Len(t, dying, 1)
	require.Equal(t, Dying{Offset: 1, Attempts: 5, Reason: "max-attempts: lease lost", Holder: "c1", LastDelivery: dying[0].LastDelivery}, dying[0])
	require.Equal(t, protocol.QueueCounts{Accepted: 2, Acked: 1, Retrying: 1}, q.Counts())
	require.Equal(t, int64(math.MaxInt64), q.Next(), "nothing brings it back")
}

// A5: a hundred thousand messages of which every second one is acked survive a restart exactly.
func TestSnapshotKeepsAlternatingAcks(t *testing.T) {
	q := every2nd(t, 100_352, protocol.SettleNack)
	body := q.AppendSnapshot(nil)
	t.Logf("%d bytes", len(body))
	restored, err := Restore(body, wide())
	require.NoError(t, err)
	require.Equal(t, q.Counts(), restored.Counts())
	offset := uint64(0)
	for restored.Ready() > 0 {
		for _, g := range take(restored, 1, 1_000_000, 1) {
			require.Equal(t, protocol.Grant{Lease: g.Lease, Base: offset, Records: 1, Attempt: 2}, g)
			offset += 2
		}
	}
	require.Equal(t, restored.End(), offset)
}

// One message that nobody settles, with a thousand million settled ones behind it, stays cheap.
func TestMemoryStaysSmallWithStuckMessage(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		const many = 1_000_000_000
		size, q := heapOf(func() *Queue {
			q := New(1, 0, wide())
			q.Extend(many)
			q.Lease(LeaseRequest{Consumer: 1, Credit: 1, Term: 1}, Filter{}, 0, new(protocol.LeaseRecord), new(protocol.SettleRecord))
			q.Lease(LeaseRequest{Consumer: 2, Credit: 1, Term: 1}, Filter{}, 0, new(protocol.LeaseRecord), new(protocol.SettleRecord))
			var rec protocol.SettleRecord
			require.Equal(t, uint64(many), q.Expire(1, many, 0, &rec))
			return q
		})
		t.Logf("%d bytes", size)
		require.Less(t, size, int64(128<<10))
		body := q.AppendSnapshot(nil)
		require.Less(t, len(body), 2048)
		restored, err := Restore(body, wide())
		require.NoError(t, err)
		require.Equal(t, q.Counts(), restored.Counts())
		require.Equal(t, uint64(0), restored.Floor())
	})
}

// P1: what is high takes the next place that is free, and what is low gets its share all the same.
func TestPrioritiesServeHighFirstAndLowItsShare(t *testing.T) {
	c := plain()
	c.MaxInFlight = 10
	q := New(1, 0, c)
	q.Lane(0, 10_000, protocol.LaneBackground)
	q.Extend(10_000)
	held := take(q, 1, 10, 0)
	q.Lane(10_000, 10_100, protocol.LaneHigh)
	q.Extend(10_100)
	say(t, q, 1, protocol.SettleAck, protocol.Grant{Lease: held[0].Lease, Base: 0, Records: 1}, 0, 1)
	require.Equal(t, uint64(10_000), take(q, 1, 10, 1)[0].Base, "the next place")

	q = New(1, 0, wide())
	q.Lane(0, 100, protocol.LaneBackground)
	q.Lane(100, 100_000, protocol.LaneHigh)
	q.Extend(100_000)
	low := 0
	for range 28 * 5 { // without end: one by one, five rounds of the shares of two lanes
		if take(q, 1, 1, 0)[0].Base < 100 {
			low++
		}
	}
	require.Equal(t, 3*5, low)
}

func TestPrioritiesChargeBatchLikeSingleMessages(t *testing.T) {
	for n := range 200 {
		once, many := New(1, 0, plain()), New(1, 0, plain())
		for range n {
			once.spendShare(protocol.LaneHigh, 1)
		}
		for left := n; left > 0; left -= min(left, 60) {
			many.spendShare(protocol.LaneHigh, min(left, 60))
		}
		require.Equal(t, once.share, many.share, "%d messages", n)
	}
}

func TestLeaseIDIsNotReusedAfterReplay(t *testing.T) {
	q := New(1, 0, plain())
	q.Extend(10)
	var rec protocol.LeaseRecord
	q.Lease(LeaseRequest{Consumer: 1, Credit: 3, Term: 7}, Filter{}, 0, &rec, new(protocol.SettleRecord))
	replayed := New(1, 0, plain())
	replayed.Extend(10)
	replayed.ApplyLease(&rec, 0)
	require.Equal(t, uint64(7), rec.Grants[0].Lease>>48)
	again := take(replayed, 2, 3, 0)
	require.Greater(t, again[0].Lease<<16, rec.Grants[0].Lease<<16)
}

func TestReasonIsTruncatedAtCharacterBoundary(t *testing.T) {
	q := New(1, 0, plain())
	q.Extend(1)
	g := take(q, 1, 1, 0)[0]
	var rec protocol.SettleRecord
	it := protocol.SettleItem{Verb: protocol.SettleDead, Lease: g.Lease, Base: 0, Records: 1, Reason: strings.Repeat("ä", protocol.MaxReason/2)}
	require.NoError(t, q.Settle(1, &it, 0, &rec))
	require.Equal(t, "rejected: "+strings.Repeat("ä", (protocol.MaxReason-10)/2), rec.Items[0].Reason)
	it.Reason += "x"
	require.ErrorIs(t, q.Settle(1, &it, 0, &rec), protocol.TooLarge)
}

func TestALongReasonKeepsTheBrokersPrefix(t *testing.T) {
	const crash = "\n  ^\nTypeError: no total\n    at f"
	text := strings.Repeat("x", protocol.MaxReason-len(crash)) + crash
	for verb, prefix := range map[protocol.SettleVerb]string{
		protocol.SettleDead:   ReasonRejected,
		protocol.SettleNack:   ReasonMaxAttempts,
		protocol.SettleSnooze: protocol.SnoozePrefix,
	} {
		config := plain()
		config.MaxAttempts = 1
		q := New(1, 0, config)
		q.Extend(1)
		it := protocol.SettleItem{Verb: verb, Lease: take(q, 1, 1, 0)[0].Lease, Records: 1, Reason: text}
		var rec protocol.SettleRecord
		require.NoError(t, q.Settle(1, &it, 0, &rec))
		require.Regexp(t, "^"+prefix+"TypeError: no total\n", rec.Items[0].Reason)
		require.LessOrEqual(t, len(rec.Items[0].Reason), protocol.MaxReason)
	}
}

func TestTrimBeyondEndCountsUnseenMessagesAsExpired(t *testing.T) {
	q := New(1, 5, plain())
	q.Extend(10)
	q.Trim(20)
	require.Equal(t, protocol.QueueCounts{Accepted: 15, Expired: 15}, q.Counts())
	require.Equal(t, uint64(20), q.Floor())
}

func TestPeekFindsLeaseThatExtendsIntoEmptyPage(t *testing.T) {
	q := New(1, 1<<18-5, plain())
	q.Extend(1<<18 + 1_000_000)
	take(q, 1, 10, 0)
	items, next := q.Peek(protocol.StateLeased, 0, 100, nil)
	require.Len(t, items, 10)
	require.Equal(t, uint64(protocol.NoStop), next)
	items, next = q.Peek(protocol.StateAny, 1<<18, 3, nil)
	require.Len(t, items, 3)
	require.Equal(t, uint64(1<<18+3), next)
}

func TestSnapshotWithAMessageInTwoStatesIsRefused(t *testing.T) {
	q := New(1, 0, plain())
	q.Extend(20)
	take(q, 1, 10, 0)
	q.markSettled(3, 4) // it is leased too
	_, err := Restore(q.AppendSnapshot(nil), plain())
	require.ErrorIs(t, err, ErrSnapshot)
	q.acked++
	q.end++
	_, err = Restore(q.AppendSnapshot(nil), plain())
	require.ErrorIs(t, err, ErrSnapshot)
}

func TestHistoryIsBounded(t *testing.T) {
	q := New(1, 0, wide())
	q.Extend(3 * maxHistory)
	for _, g := range take(q, 1, 3*maxHistory, 9) {
		say(t, q, 1, protocol.SettleNack, g, 0, 9)
	}
	require.Len(t, q.history, maxHistory)
	for _, g := range take(q, 1, 3*maxHistory, 10) {
		say(t, q, 1, protocol.SettleDead, g, 0, 10)
	}
	dying := q.Dying(3*maxHistory, nil)
	require.Equal(t, int64(9), dying[0].FirstDelivery)
	require.Equal(t, int64(0), dying[len(dying)-1].FirstDelivery, "not known any more")
	require.Equal(t, int64(10), dying[len(dying)-1].LastDelivery)
	var rec protocol.SettleRecord
	for _, d := range dying {
		q.Died(d.Offset, &rec)
	}
	require.Empty(t, q.history)
}

func TestHistoryOverflowLeavesFirstDeliveryUnknown(t *testing.T) {
	q := New(1, 0, wide())
	q.Extend(maxHistory + 1)
	for _, g := range take(q, 1, maxHistory+1, 9) {
		say(t, q, 1, protocol.SettleNack, g, 0, 9) // the last one finds no room
	}
	var last protocol.Grant
	for _, g := range take(q, 1, maxHistory+1, 10) {
		for o := g.Base; o < g.End(); o++ {
			one := protocol.Grant{Lease: g.Lease, Base: o, Records: 1}
			last = one
			if o < maxHistory {
				say(t, q, 1, protocol.SettleAck, one, 0, 10)
			}
		}
	}
	say(t, q, 1, protocol.SettleNack, last, 0, 10)
	say(t, q, 1, protocol.SettleDead, take(q, 1, 1, 11)[0], 0, 11)
	dying := q.Dying(1, nil)
	require.Equal(t, []int64{0, 11}, []int64{dying[0].FirstDelivery, dying[0].LastDelivery})
}

func TestSettleRecordFitsIntoFrame(t *testing.T) {
	c := wide()
	c.ConsumerInFlight, c.MaxAttempts = 1_000_000, 1
	fits := func(rec *protocol.SettleRecord) {
		require.LessOrEqual(t, len(rec.AppendTo(nil)), protocol.MaxControlFrame-1024)
		rec.Items = rec.Items[:0]
	}
	holes := func() *Queue { // 1,024 leases, each of them with holes
		q := New(1, 0, c)
		q.Extend(10_240)
		var rec protocol.SettleRecord
		for _, g := range take(q, 1, 10_240, 0) {
			for o := g.Base; o < g.End(); o += 2 {
				it := protocol.SettleItem{Verb: protocol.SettleAck, Lease: g.Lease, Base: o, Records: 1}
				require.NoError(t, q.Settle(1, &it, 0, &rec))
			}
		}
		return q
	}
	var rec protocol.SettleRecord
	q, calls := holes(), 1
	for ; q.Tick(100*second, 1000, nil, &rec); calls++ {
		fits(&rec)
	}
	require.Equal(t, 10, calls, "a call ends a lease with 512 pieces")
	require.Equal(t, uint64(5120), q.Counts().Retrying)

	for base := q.Expire(0, q.End(), 0, &rec); base < q.End(); base = q.Expire(base, q.End(), 0, &rec) {
		t.Fatal("what is dying does not expire")
	}
	q, calls = holes(), 1
	base := uint64(0)
	for base = q.Bury(0, q.End(), "poison", &rec); base < q.End(); base = q.Bury(base, q.End(), "poison", &rec) {
		fits(&rec)
		calls++
	}
	require.Greater(t, calls, 10)
	require.Equal(t, uint64(5120), q.Counts().Dead)
}

func TestLeaseStopsAtMaxLeasedRanges(t *testing.T) {
	q := New(1, 0, wide())
	q.Extend(10)
	g := take(q, 1, 1, 0)[0]
	q.leasedRanges = MaxLeasedRanges
	require.Empty(t, take(q, 1, 1, 0))
	say(t, q, 1, protocol.SettleAck, g, 0, 0)
	require.Len(t, take(q, 1, 9, 0), 1)
}

func TestOrderedWaitingMessagesAreBounded(t *testing.T) {
	const memory, many = 2000, 1000
	q := newKeyed(t, func(c *Config) { c.Ordered = true })
	q.SetKeyMemory(memory)
	for range many {
		q.publish(1, 2)
	}
	looked := 0
	for want := uint64(0); want < 2*many; want += 2 {
		grants, met, reads := q.leaseOnce(many)
		looked += reads
		require.Len(t, grants, 2)
		require.Equal(t, want, grants[0].Base, "in the order of the key")
		require.Less(t, q.Memory().Keys, int64(memory+400))
		if want < many {
			require.Equal(t, MetWaitingLimit, met)
			require.True(t, q.Suspended().Keys)
		}
		q.end(protocol.SettleAck, want)
		q.end(protocol.SettleAck, want+1)
	}
	require.Less(t, looked, 6*many, "it does not look at the same ones again and again")

	for range many {
		q.publish(1, 2)
	}
	q.leaseOnce(many)
	q.SetKeyMemory(10 * memory)
	require.False(t, q.Suspended().Keys)
}

// Whatever is cut or flipped in a snapshot is refused, or makes a machine that balances; it never makes a panic.
func TestSnapshotDamageIsRefused(t *testing.T) {
	q := New(1, 4000, wide())
	q.Lane(4010, 4020, protocol.LaneHigh)
	q.Extend(4200)
	for _, g := range take(q, 1, 150, 5) {
		for i, verb := range []protocol.SettleVerb{protocol.SettleAck, protocol.SettleNack, protocol.SettleDead, protocol.SettleRelease, protocol.SettleNack} {
			say(t, q, 1, verb, protocol.Grant{Lease: g.Lease, Base: g.Base + uint64(i) + 1, Records: 1}, uint32(i), 6)
		}
	}
	body := q.AppendSnapshot(nil)
	for n := range body {
		_, err := Restore(body[:n], wide())
		require.ErrorIs(t, err, ErrSnapshot, "%d of %d bytes", n, len(body))
		for bit := range 8 {
			flipped := append([]byte(nil), body...)
			flipped[n] ^= 1 << bit
			if q, err := Restore(flipped, wide()); err == nil {
				c := q.Counts()
				require.True(t, c.Balanced() && c.Filtered() == 0)
			}
		}
	}
	_, err := Restore(append(body, 0), wide())
	require.ErrorIs(t, err, ErrSnapshot)
}

// A connection that is lost over and over does not keep what never arrived: the lease ends when it would have.
func TestResumeRepeatedlyDoesNotKeepLeaseForever(t *testing.T) {
	for _, visibility := range []int64{30 * second, 3 * second} {
		c := plain()
		c.Visibility = visibility
		q := New(1, 0, c)
		q.Extend(1)
		g := take(q, 1, 1, 0)
		now, extended := int64(0), 0
		for range 100 {
			q.Disconnect(1, now, second, second)
			now += second / 2
			var rec protocol.SettleRecord
			if q.Resume(1, now, &rec) == 0 {
				break
			}
			extended += len(rec.Items)
			require.GreaterOrEqual(t, q.Next(), now+min(visibility, 5*second), "it has time to extend its lease")
			now += 20 * second
			tick(q, now)
		}
		require.Less(t, now, 2*visibility+20*second)
		require.Zero(t, q.InFlight(1))
		require.LessOrEqual(t, extended, 1, "what does not change is not logged")
		tick(q, now+second)
		again := take(q, 2, 1, now+second)
		require.Len(t, again, 1, "another consumer gets it")
		require.Equal(t, g[0].Attempt+1, again[0].Attempt)
	}
}

func TestResumeLeavesTimeToExtendLease(t *testing.T) {
	q := New(1, 0, plain())
	q.Extend(1)
	g := take(q, 1, 1, 0)
	q.Disconnect(1, 29*second, second, second)
	var rec protocol.SettleRecord
	require.Equal(t, 1, q.Resume(1, 29*second, &rec))
	require.Len(t, rec.Items, 1)
	require.Equal(t, protocol.SettledExtended, rec.Items[0].Verb)
	require.EqualValues(t, 34*second, rec.Items[0].At)
	require.Empty(t, tick(q, 33*second))
	say(t, q, 1, protocol.SettleExtend, g[0], 30_000, 33*second)
	q.Disconnect(1, 33*second, second, second)
	rec.Items = nil
	require.Equal(t, 1, q.Resume(1, 33*second, &rec))
	require.Empty(t, rec.Items, "it had extended the lease further")
	require.EqualValues(t, 63*second, q.Next())
}

func TestAnAckFreesTheLimitOnRanges(t *testing.T) {
	q := New(1, 0, plain())
	q.Extend(2)
	g := take(q, 1, 1, 0)[0]
	q.leasedRanges = MaxLeasedRanges
	require.Empty(t, take(q, 1, 1, 0))
	ack := protocol.SettleItem{Verb: protocol.SettleAck, Lease: g.Lease, Base: g.Base, Records: 1}
	require.NoError(t, q.Settle(1, &ack, 0, new(protocol.SettleRecord)))
	require.Len(t, take(q, 1, 1, 0), 1)
}
