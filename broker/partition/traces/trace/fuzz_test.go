package trace

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// FuzzFeed feeds control records with any body to a Finder, and any bytes that pass for a stored
// frame. Nothing panics, bounds hold, a body that does not decode is an error, and one that
// decodes and names a watched message gives its events.
func FuzzFeed(f *testing.F) {
	f.Add(uint16(protocol.ControlLease), (&protocol.LeaseRecord{Holder: "w", Grants: []protocol.Grant{{Lease: 1, Base: 2, Records: 3, Attempt: 1}}}).AppendTo(nil), uint64(3), uint64(1))
	f.Add(uint16(protocol.ControlSettle), (&protocol.SettleRecord{Items: []protocol.Settled{{Verb: 2, Base: 2, Records: 3, At: 9, Reason: "r"}, {Verb: 8, Base: 9, Records: 1}}}).AppendTo(nil), uint64(9), uint64(1))
	f.Add(uint16(protocol.ControlSubscr), (&protocol.SubscriptionRecord{Action: 1, Spec: protocol.SubscriptionSpec{Name: "s"}}).AppendTo(nil), uint64(0), uint64(1))
	f.Add(uint16(protocol.ControlSchedule), []byte("x"), uint64(0), uint64(1))
	f.Add(uint16(protocol.ControlCancel), (&protocol.CancelRecord{Index: 1, Due: 2}).AppendTo(nil), uint64(0), uint64(1))
	var b protocol.Batch
	b.Prelude = protocol.Prelude{Flags: protocol.FlagTicket, Ticket: 1}
	require.NoError(f, b.Add([]byte("k"), []byte("v"), nil))
	f.Add(uint16(0), []byte(b.Seal()), uint64(0), uint64(1))
	f.Fuzz(func(t *testing.T, op uint16, body []byte, offset, ticket uint64) {
		finder := New(7)
		finder.Watch(offset)
		finder.Watch(offset + 1)
		finder.Watch(0)
		finder.WatchTicket(ticket)
		finder.WatchTicket(0)
		if n, err := protocol.CheckStored(body, protocol.MaxDataFrame); err == nil {
			_ = finder.Feed(protocol.Frame(body[:n])) // any error will do, a panic will not
			_, _ = Match(nil, protocol.Frame(body[:n]), protocol.TraceKey, "", "k")
		}
		if op == 0 || len(body) > protocol.MaxControlFrame-1024 {
			return
		}
		frame := protocol.Frame(protocol.AppendControl(nil, protocol.ControlOpcode(op), nil, body))
		err := finder.Feed(frame)
		require.Equal(t, err == nil, decodes(protocol.ControlOpcode(op), body, finder), "%v", err)
		require.LessOrEqual(t, len(finder.Events()), 7)
	})
}

// decodes is what Feed must think of a body, the slow way.
func decodes(op protocol.ControlOpcode, body []byte, f *Finder) bool {
	switch op {
	case protocol.ControlLease:
		var m protocol.LeaseRecord
		return m.Decode(body) == nil
	case protocol.ControlSettle:
		var m protocol.SettleRecord
		if m.Decode(body) != nil {
			return false
		}
		concerns, known := false, true
		for i := range m.Items {
			it := &m.Items[i]
			known = known && it.Verb >= protocol.SettledAcked && it.Verb <= protocol.SettledSnoozed
			for _, w := range f.watched {
				concerns = concerns || w >= it.Base && w-it.Base < uint64(it.Records)
			}
		}
		return known || !concerns
	case protocol.ControlSubscr:
		var m protocol.SubscriptionRecord
		return m.Decode(body) == nil && m.Action >= protocol.SubscriptionCreated && m.Action <= protocol.SubscriptionAltered
	case protocol.ControlCancel:
		var m protocol.CancelRecord
		return m.Decode(body) == nil
	case protocol.ControlSchedule:
		n, err := protocol.CheckStored(body, protocol.MaxDataFrame)
		return err == nil && n == len(body)
	}
	return true
}
