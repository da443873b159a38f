package trace

import (
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// written is a log under construction: frames as the broker stamps them, one second apart.
type written struct {
	t      testing.TB
	frames []protocol.Frame
	offset uint64
}

const second = uint64(1e9)

// stamp gives a frame its place and returns its index.
func (w *written) stamp(f protocol.Frame) uint64 {
	index := uint64(len(w.frames)) + 1
	s := protocol.Stamp{Timestamp: index * second, Offset: w.offset, Index: index, Term: 1}
	s.Apply(f)
	_, err := protocol.CheckStored(f, protocol.MaxDataFrame)
	require.NoError(w.t, err)
	w.offset += uint64(f.Header().RecordCount())
	w.frames = append(w.frames, f)
	return index
}

// message is a record to be.
type message struct {
	key, value string
	headers    []string // name, value, …
}

func batch(t testing.TB, p protocol.Prelude, list ...message) protocol.Frame {
	b := protocol.Batch{Prelude: p}
	for _, m := range list {
		var h protocol.Headers
		for i := 0; i < len(m.headers); i += 2 {
			var err error
			h, err = h.Append(m.headers[i], []byte(m.headers[i+1]))
			require.NoError(t, err)
		}
		require.NoError(t, b.Add([]byte(m.key), []byte(m.value), h))
	}
	return b.Seal()
}

func (w *written) batch(p protocol.Prelude, list ...message) uint64 {
	return w.stamp(batch(w.t, p, list...))
}

func (w *written) control(op protocol.ControlOpcode, body interface{ AppendTo([]byte) []byte }) uint64 {
	return w.stamp(protocol.AppendControl(nil, op, nil, body.AppendTo(nil)))
}

func (w *written) subscribe(generation uint32, name string) uint64 {
	return w.control(protocol.ControlSubscr, &protocol.SubscriptionRecord{Action: protocol.SubscriptionCreated, Generation: generation,
		Spec: protocol.SubscriptionSpec{Name: name}})
}

func (w *written) lease(generation uint32, holder string, deadline uint64, grants ...protocol.Grant) uint64 {
	return w.control(protocol.ControlLease, &protocol.LeaseRecord{Generation: generation, Consumer: 7, Holder: holder, Deadline: deadline, Grants: grants})
}

func (w *written) settle(generation uint32, items ...protocol.Settled) uint64 {
	return w.control(protocol.ControlSettle, &protocol.SettleRecord{Generation: generation, Items: items})
}

// feed feeds the whole log.
func (w *written) feed(f *Finder) *Finder {
	for _, frame := range w.frames {
		require.NoError(w.t, f.Feed(frame))
	}
	return f
}

// Guarantee: a trace shows what happened to a message.
func TestTheWholeLifeOfAMessageIsTold(t *testing.T) {
	w := &written{t: t}
	w.batch(protocol.Prelude{}, message{value: "another"})
	w.subscribe(3, "mailer")
	w.batch(protocol.Prelude{Flags: protocol.FlagLane, Lane: protocol.LaneHigh}, message{value: "a"}, message{value: "b"}, message{value: "c"})
	w.lease(3, "w-1", 34*second, protocol.Grant{Lease: 11, Base: 0, Records: 4, Attempt: 1})
	w.settle(3, protocol.Settled{Verb: protocol.SettledAcked, Lease: 11, Base: 0, Records: 2, Attempts: 1},
		protocol.Settled{Verb: protocol.SettledExtended, Lease: 11, Base: 2, Records: 2, Attempts: 1, At: 60 * second})
	w.settle(3, protocol.Settled{Verb: protocol.SettledExtended, Lease: 11, Base: 2, Records: 2, Attempts: 1, At: 70 * second})
	w.settle(3, protocol.Settled{Verb: protocol.SettledLost, Lease: 11, Base: 2, Records: 2, Attempts: 1, At: 71 * second, Reason: "no ack"})
	w.lease(3, "w-2", 90*second, protocol.Grant{Lease: 12, Base: 2, Records: 1, Attempt: 2}, protocol.Grant{Lease: 13, Base: 3, Records: 1, Attempt: 2})
	w.settle(3, protocol.Settled{Verb: protocol.SettledRetry, Lease: 12, Base: 2, Records: 1, Attempts: 2, At: 95 * second, Reason: "smtp 550"})
	w.lease(3, "w-1", 99*second, protocol.Grant{Lease: 14, Base: 2, Records: 1, Attempt: 3})
	w.settle(3, protocol.Settled{Verb: protocol.SettledReleased, Lease: 14, Base: 2, Records: 1, Attempts: 2})
	w.settle(3, protocol.Settled{Verb: protocol.SettledDying, Base: 2, Records: 1, Attempts: 3, At: 4000, Reason: "max-attempts"})
	w.settle(3, protocol.Settled{Verb: protocol.SettledDead, Base: 2, Records: 1, Attempts: 3, Reason: "max-attempts"})
	w.lease(9, "elsewhere", 99*second, protocol.Grant{Lease: 15, Base: 2, Records: 1, Attempt: 1})
	w.settle(9, protocol.Settled{Verb: protocol.SettledExpired, Lease: 15, Base: 2, Records: 1, Attempts: 1})

	f := New(0)
	f.Watch(2)
	events := w.feed(f).Events()
	want := func(kind protocol.TraceEventKind, index uint64, attempt uint16, lease, until uint64, subscription, actor, reason string) protocol.TraceEvent {
		return protocol.TraceEvent{Kind: kind, At: index * second, Index: index, Offset: 2, Attempt: attempt, Lease: lease, Until: until,
			Subscription: subscription, Actor: actor, Reason: reason}
	}
	require.Equal(t, []protocol.TraceEvent{
		want(protocol.TracePublished, 3, 0, 0, 0, "", "", "batch of 3, priority high"),
		want(protocol.TraceDelivered, 4, 1, 11, 34*second, "mailer", "w-1", ""),
		want(protocol.TraceExtended, 6, 1, 11, 70*second, "mailer", "w-1", "2 times"), // of two in a row the last
		want(protocol.TraceLeaseLost, 7, 1, 11, 71*second, "mailer", "w-1", "no ack"),
		want(protocol.TraceDelivered, 8, 2, 12, 90*second, "mailer", "w-2", ""),
		want(protocol.TraceNacked, 9, 2, 12, 95*second, "mailer", "w-2", "smtp 550"),
		want(protocol.TraceDelivered, 10, 3, 14, 99*second, "mailer", "w-1", ""),
		want(protocol.TraceReleased, 11, 2, 14, 0, "mailer", "w-1", ""),
		want(protocol.TraceDying, 12, 3, 0, 0, "mailer", "", "max-attempts"), // At of a dying one is an offset, no time
		want(protocol.TraceDead, 13, 3, 0, 0, "mailer", "", "max-attempts"),
		want(protocol.TraceDelivered, 14, 1, 15, 99*second, "#9", "elsewhere", ""),
		want(protocol.TraceExpired, 15, 1, 15, 0, "#9", "elsewhere", ""),
	}, events)
	_, more := f.More()
	require.False(t, more)
}

// Guarantee: a trace shows what happened to a message.
func TestAScheduledMessageIsToldFromItsTicketOn(t *testing.T) {
	w := &written{t: t}
	inner := batch(t, protocol.Prelude{Flags: protocol.FlagDeliverAt | protocol.FlagExpireAt, DeliverAt: 50 * second, ExpireAt: 900 * second},
		message{value: "later"}, message{value: "and with it"})
	record, err := protocol.AppendSchedule(nil, inner)
	require.NoError(t, err)
	ticket := w.stamp(record)
	other := w.stamp(append(protocol.Frame(nil), record...))
	w.control(protocol.ControlCancel, &protocol.CancelRecord{Index: ticket, Due: 60 * second})
	w.control(protocol.ControlCancel, &protocol.CancelRecord{Index: other})
	w.batch(protocol.Prelude{}, message{value: "before"})
	w.stamp(protocol.AppendFired(nil, inner, ticket))
	w.lease(1, "w", 0, protocol.Grant{Lease: 5, Base: 1, Records: 2, Attempt: 1})

	f := New(0)
	f.Names(func(generation uint32) string {
		require.Equal(t, uint32(1), generation)
		return "mailer"
	})
	f.WatchTicket(ticket)
	f.WatchTicket(other)
	events := w.feed(f).Events()
	require.Equal(t, []protocol.TraceEvent{
		{Kind: protocol.TraceScheduled, At: second, Index: ticket, Offset: 1, Lease: ticket, Until: 50 * second, Reason: "batch of 2"},
		{Kind: protocol.TraceMoved, At: 3 * second, Index: 3, Offset: 1, Lease: ticket, Until: 60 * second},
		{Kind: protocol.TraceFired, At: 6 * second, Index: 6, Offset: 1, Lease: ticket, Until: 900 * second, Reason: "batch of 2"},
		{Kind: protocol.TraceDelivered, At: 7 * second, Index: 7, Offset: 1, Attempt: 1, Lease: 5, Subscription: "mailer", Actor: "w"},
		{Kind: protocol.TraceScheduled, At: 2 * second, Index: other, Offset: protocol.NoStop, Lease: other, Until: 50 * second, Reason: "batch of 2"},
		{Kind: protocol.TraceCancelled, At: 4 * second, Index: 4, Offset: protocol.NoStop, Lease: other},
	}, events)

	// Asked by the offset, the ticket is found, and its record may come afterwards.
	g := New(0)
	g.Watch(2)
	for _, frame := range w.frames[4:] {
		require.NoError(t, g.Feed(frame))
	}
	require.Equal(t, []uint64{ticket}, g.Tickets(nil))
	require.NoError(t, g.Feed(w.frames[0]))
	require.NoError(t, g.Feed(w.frames[2]))
	var kinds []string
	for _, e := range g.Events() {
		require.Equal(t, uint64(2), e.Offset)
		kinds = append(kinds, e.Kind.String())
	}
	require.Equal(t, "SCHEDULED MOVED FIRED DELIVERED", strings.Join(kinds, " "))
}

func TestARedrivenMessageSaysSo(t *testing.T) {
	w := &written{t: t}
	w.batch(protocol.Prelude{}, message{value: "a", headers: []string{"x-redriven", "9"}}, message{value: "b", headers: []string{"h", "v", "x-redriven", "2"}})
	w.batch(protocol.Prelude{Codec: 1}, message{value: "packed", headers: []string{"x-redriven", "1"}})
	opaque, err := protocol.AppendOpaque(nil, []byte("k"), []byte("body"), 3)
	require.NoError(t, err)
	w.stamp(opaque)
	f := New(0)
	for _, offset := range []uint64{1, 2, 4} {
		f.Watch(offset)
	}
	require.Equal(t, []protocol.TraceEvent{
		{Kind: protocol.TracePublished, At: second, Index: 1, Offset: 1, Reason: "batch of 2"},
		{Kind: protocol.TraceRedriven, At: second, Index: 1, Offset: 1, Reason: "2"},
		{Kind: protocol.TracePublished, At: 2 * second, Index: 2, Offset: 2}, // the broker does not look into packed records
		{Kind: protocol.TracePublished, At: 3 * second, Index: 3, Offset: 4, Reason: "batch of 3"},
	}, w.feed(f).Events())
}

func TestFramesThatAreFedAgainAreToldOnce(t *testing.T) {
	w := &written{t: t}
	inner := batch(t, protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: second}, message{value: "later", headers: []string{"x-redriven", "1"}})
	record, err := protocol.AppendSchedule(nil, inner)
	require.NoError(t, err)
	ticket := w.stamp(record)
	w.stamp(protocol.AppendFired(nil, inner, ticket))
	w.lease(1, "w", 0, protocol.Grant{Lease: 1, Records: 1, Attempt: 1})
	w.settle(1, protocol.Settled{Verb: protocol.SettledAcked, Lease: 1, Records: 1})
	f := New(0)
	f.WatchTicket(ticket)
	once := w.feed(f).Events()
	require.Len(t, once, 5)
	require.Equal(t, once, w.feed(f).Events())
}

func TestNamesOfSubscriptionsFollowTheirRecords(t *testing.T) {
	w := &written{t: t}
	w.batch(protocol.Prelude{}, message{value: "a"})
	w.subscribe(1, "old")
	w.lease(1, "w", 0, protocol.Grant{Lease: 1, Records: 1})
	w.control(protocol.ControlSubscr, &protocol.SubscriptionRecord{Action: protocol.SubscriptionRemoved, Generation: 1})
	w.lease(1, "w", 0, protocol.Grant{Lease: 2, Records: 1})
	w.subscribe(2, "old")
	w.lease(2, "w", 0, protocol.Grant{Lease: 1, Records: 1})
	w.settle(1, protocol.Settled{Verb: protocol.SettledAcked, Lease: 1, Records: 1})
	f := New(0)
	f.Watch(0)
	f.Names(func(uint32) string { return "" })
	var names []string
	for _, e := range w.feed(f).Events() {
		names = append(names, e.Subscription)
	}
	require.Equal(t, []string{"", "old", "#1", "old", "#1"}, names)
}

func TestLimitKeepsWholeMessagesAndSaysWhereToGoOn(t *testing.T) {
	w := &written{t: t}
	var list []message
	for range 10 {
		list = append(list, message{value: "m"})
	}
	w.batch(protocol.Prelude{}, list...)
	for n := range uint64(3) {
		w.lease(1, "w", 0, protocol.Grant{Lease: n + 1, Records: 10, Attempt: uint16(n + 1)})
	}
	f := New(15)
	for n := range uint64(10) {
		f.Watch(9 - n)
	}
	events := w.feed(f).Events()
	require.Len(t, events, 12, "three messages with four events each")
	for i, e := range events {
		require.Equal(t, uint64(i/4), e.Offset)
	}
	next, more := f.More()
	require.True(t, more)
	require.Equal(t, uint64(3), next)

	// The next page begins there, and nothing is told twice or left out.
	g := New(100)
	for n := next; n < 10; n++ {
		g.Watch(n)
	}
	require.Len(t, w.feed(g).Events(), 28)
	_, more = g.More()
	require.False(t, more)
}

func TestOneMessageWithTooManyEventsKeepsItsFirstAndLast(t *testing.T) {
	w := &written{t: t}
	w.batch(protocol.Prelude{}, message{value: "m"})
	for n := range uint64(100) {
		w.lease(1, "w", 0, protocol.Grant{Lease: n + 1, Records: 1, Attempt: 1})
		w.settle(1, protocol.Settled{Verb: protocol.SettledReleased, Lease: n + 1, Records: 1})
	}
	f := New(10)
	f.Watch(0)
	events := w.feed(f).Events()
	require.Len(t, events, 10)
	require.Equal(t, protocol.TracePublished, events[0].Kind)
	require.Equal(t, uint64(1), events[1].Lease)
	require.Equal(t, uint64(100), events[9].Lease)
	require.Equal(t, protocol.TraceReleased, events[9].Kind)
	_, more := f.More()
	require.True(t, more)
}

func TestWatchedAreBounded(t *testing.T) {
	f := New(0)
	for n := range uint64(3 * MaxWatched) {
		f.Watch(2*uint64(3*MaxWatched) - n)
		f.WatchTicket(n)
		f.Watch(5)
	}
	require.Equal(t, MaxWatched, f.Watching())
	require.Len(t, f.Tickets(nil), MaxWatched)
	_, more := f.More()
	require.True(t, more)

	names := New(0)
	for n := range uint32(MaxNames + 10) {
		w := &written{t: t}
		w.subscribe(n, "s")
		w.feed(names)
	}
	require.Len(t, names.names, MaxNames)
}

func TestTicketThatFiresBehindTheCutIsLeftOut(t *testing.T) {
	w := &written{t: t}
	inner := batch(t, protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: second}, message{value: "later"})
	record, err := protocol.AppendSchedule(nil, inner)
	require.NoError(t, err)
	ticket := w.stamp(record)
	w.batch(protocol.Prelude{}, message{value: "a"}, message{value: "b"})
	f := New(2)
	f.WatchTicket(ticket)
	f.Watch(0)
	f.leaveOut(1)
	w.stamp(protocol.AppendFired(nil, inner, ticket))
	events := w.feed(f).Events()
	require.Len(t, events, 1)
	require.Equal(t, uint64(0), events[0].Offset)
	require.Empty(t, f.Tickets(nil))
}

func TestHostileBodiesAreErrorsWithCoordinates(t *testing.T) {
	lease := (&protocol.LeaseRecord{Holder: "w", Grants: []protocol.Grant{{Records: 1}}}).AppendTo(nil)
	settle := (&protocol.SettleRecord{Items: []protocol.Settled{{Verb: protocol.SettledAcked, Records: 1, Reason: "r"}}}).AppendTo(nil)
	verb := (&protocol.SettleRecord{Items: []protocol.Settled{{Verb: 99, Records: 1}}}).AppendTo(nil)
	subscr := (&protocol.SubscriptionRecord{Action: 1}).AppendTo(nil)
	action := (&protocol.SubscriptionRecord{Action: 77}).AppendTo(nil)
	cancel := (&protocol.CancelRecord{Index: 1}).AppendTo(nil)
	for _, c := range []struct {
		name string
		op   protocol.ControlOpcode
		body []byte
	}{
		{"lease, empty", protocol.ControlLease, nil},
		{"lease, cut", protocol.ControlLease, lease[:len(lease)-1]},
		{"lease, longer", protocol.ControlLease, append(lease[:len(lease):len(lease)], 0)},
		{"lease, count", protocol.ControlLease, append(lease[:len(lease)-protocol.GrantSize-4:len(lease)-protocol.GrantSize-4], 255, 255, 255, 255)},
		{"settle, empty", protocol.ControlSettle, nil},
		{"settle, cut", protocol.ControlSettle, settle[:len(settle)-1]},
		{"settle, longer", protocol.ControlSettle, append(settle[:len(settle):len(settle)], 0)},
		{"settle, verb", protocol.ControlSettle, verb},
		{"subscription, cut", protocol.ControlSubscr, subscr[:len(subscr)-1]},
		{"subscription, action", protocol.ControlSubscr, action},
		{"schedule, no frame", protocol.ControlSchedule, []byte("no frame")},
		{"cancel, cut", protocol.ControlCancel, cancel[:3]},
	} {
		w := &written{t: t}
		w.batch(protocol.Prelude{}, message{value: "m"})
		index := w.stamp(protocol.AppendControl(nil, c.op, nil, c.body))
		w.lease(1, "w", 0, protocol.Grant{Lease: 1, Records: 1})
		f := New(0)
		f.Watch(0)
		f.WatchTicket(index)
		require.NoError(t, f.Feed(w.frames[0]), c.name)
		err := f.Feed(w.frames[1])
		require.ErrorContains(t, err, c.op.String()+" frame at index 2", c.name)
		var wire *protocol.Error
		require.True(t, errors.As(err, &wire), c.name)
		require.NoError(t, f.Feed(w.frames[2]), c.name)
		require.Len(t, f.Events(), 2, "%s: nothing was taken from it, and the rest is told", c.name)
	}
}

func TestLongTextsOfHostileRecordsAreCut(t *testing.T) {
	w := &written{t: t}
	w.batch(protocol.Prelude{}, message{value: "m"})
	w.lease(1, strings.Repeat("h", 10_000), 0, protocol.Grant{Lease: 1, Records: 1})
	w.settle(1, protocol.Settled{Verb: protocol.SettledAcked, Lease: 1, Records: 1, Reason: strings.Repeat("я", 10_000)})
	f := New(0)
	f.Watch(0)
	events := w.feed(f).Events()
	require.Len(t, events[1].Actor, protocol.MaxHolder)
	require.LessOrEqual(t, len(events[2].Reason), protocol.MaxReason)
}

func TestFramesThatConcernNobodyCostNoMemory(t *testing.T) {
	w := &written{t: t}
	w.batch(protocol.Prelude{Flags: protocol.FlagLane, Lane: 1}, message{value: "a", headers: []string{"x-redriven", "1"}}, message{value: "b"})
	w.lease(1, "somebody", 9, protocol.Grant{Lease: 1, Base: 0, Records: 2, Attempt: 1}, protocol.Grant{Lease: 2, Base: 1 << 60, Records: 2, Attempt: 1})
	w.settle(1, protocol.Settled{Verb: protocol.SettledRetry, Lease: 1, Base: 0, Records: 2, Reason: "it failed"})
	inner := batch(t, protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: second}, message{value: "later"})
	record, err := protocol.AppendSchedule(nil, inner)
	require.NoError(t, err)
	w.stamp(record)
	w.stamp(protocol.AppendFired(nil, inner, 4))
	w.control(protocol.ControlCancel, &protocol.CancelRecord{Index: 4})
	w.stamp(protocol.AppendControl(nil, 999, nil, []byte("from the future")))
	f := New(0)
	for n := range uint64(MaxWatched) {
		f.Watch(1000 + 2*n)
		f.WatchTicket(1000 + n)
	}
	require.Zero(t, testing.AllocsPerRun(100, func() {
		for _, frame := range w.frames {
			if err := f.Feed(frame); err != nil {
				t.Error(err)
			}
		}
	}))
	require.Empty(t, f.Events())
}

func TestMatchFindsKeysAndHeaders(t *testing.T) {
	w := &written{t: t}
	w.batch(protocol.Prelude{}, message{value: "first"})
	w.batch(protocol.Prelude{}, message{key: "o-1", value: "a", headers: []string{"trace", "x", "trace", "y"}}, message{key: "o-2", value: "b"}, message{key: "o-1", value: "c"})
	match := func(kind protocol.TraceKind, name, value string) []uint64 {
		found, err := Match(nil, w.frames[1], kind, name, value)
		require.NoError(t, err)
		return found
	}
	require.Equal(t, []uint64{1, 3}, match(protocol.TraceKey, "", "o-1"))
	require.Equal(t, []uint64{2}, match(protocol.TraceKey, "", "o-2"))
	require.Empty(t, match(protocol.TraceKey, "", "o"))
	require.Equal(t, []uint64{1}, match(protocol.TraceHeader, "trace", "y"))
	require.Empty(t, match(protocol.TraceHeader, "trace", "z"))
	require.Empty(t, match(protocol.TraceOffset, "", "o-1"))

	var b protocol.Batch
	require.NoError(t, b.Add(nil, []byte("keyless"), nil))
	found, err := Match(nil, b.Seal(), protocol.TraceKey, "", "")
	require.NoError(t, err)
	require.Empty(t, found, "no key is not an empty key")
}

func TestExtensionIsNotToldForAMessageThatHasLeftTheLease(t *testing.T) {
	w := &written{t: t}
	w.batch(protocol.Prelude{}, message{value: "a"}, message{value: "b"}, message{value: "c"})
	w.lease(3, "w-1", 30*second, protocol.Grant{Lease: 11, Records: 3, Attempt: 1})
	w.settle(3, protocol.Settled{Verb: protocol.SettledAcked, Lease: 11, Base: 1, Records: 1, Attempts: 1})
	w.settle(3, protocol.Settled{Verb: protocol.SettledExtended, Lease: 11, Records: 3, Attempts: 1, At: 60 * second})
	for offset, want := range []protocol.TraceEventKind{protocol.TraceExtended, protocol.TraceAcked, protocol.TraceExtended} {
		f := New(0)
		f.Watch(uint64(offset))
		events := w.feed(f).Events()
		require.Len(t, events, 3)
		require.Equal(t, want, events[2].Kind)
	}
}
