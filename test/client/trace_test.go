package client_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestTraceByKeyContinuesAcrossPages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		trace := c.Trace(context.Background(), "t", protocol.Trace{Partition: 1, Kind: protocol.TraceKey, Value: "k"})
		for range 2 { // a second loop over the same iterator begins at the first page again
			got := collect(trace)
			for _, page := range []struct {
				from  protocol.Position
				reply protocol.TraceReply
			}{
				{protocol.Start, protocol.TraceReply{More: true, Next: 40, Events: []protocol.TraceEvent{{Kind: protocol.TracePublished, Offset: 3}}}},
				{protocol.At(40), protocol.TraceReply{More: true, Next: 50}},
				{protocol.At(50), protocol.TraceReply{Events: []protocol.TraceEvent{{Kind: protocol.TraceAcked, Offset: 60}}}},
			} {
				r := conn.Request(protocol.OpTrace)
				var m protocol.Trace
				require.NoError(t, m.Decode(r.Payload))
				require.Equal(t, protocol.Trace{Partition: 1, Kind: protocol.TraceKey, Value: "k", From: page.from, To: protocol.End}, m)
				conn.Reply(r, &page.reply)
			}
			events := got()
			require.NoError(t, events.err)
			require.Len(t, events.items, 2)
			require.Equal(t, uint64(60), events.items[1].Offset)
		}
	})
}

func TestTraceOfATicketSaysThatMessagesAreLeftOut(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		got := collect(c.Trace(context.Background(), "t", protocol.Trace{Kind: protocol.TraceTicket, Offset: 17}))
		conn.Reply(conn.Request(protocol.OpTrace), &protocol.TraceReply{More: true, Next: 40, Events: []protocol.TraceEvent{{Kind: protocol.TraceFired, Offset: 3}}})
		events := got()
		require.Len(t, events.items, 1)
		require.ErrorIs(t, events.err, protocol.TooLarge)
		require.ErrorContains(t, events.err, "t/0@40")
		settle(t, conn, c)
	})
}
