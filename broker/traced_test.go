package broker

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestTraceOfATicketThatIsNoneSaysSo(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "dl")
	end := publish(t, p, "a")
	ticket, _, err := p.Schedule(delayed(t, b.Now()+second, "later"), true)
	require.NoError(t, err)
	require.NoError(t, p.Log().Sync(context.Background()))
	reply, err := p.Trace(context.Background(), &protocol.Trace{Kind: protocol.TraceTicket, Offset: ticket})
	require.NoError(t, err)
	require.NotEmpty(t, reply.Events)
	for index, text := range map[uint64]string{
		77:        "partition 0 of topic dl has no ticket 77; the log ends at index 2",
		end.Index: "partition 0 of topic dl has no ticket 1; the log ends at index 2",
		0:         "partition 0 of topic dl has no ticket 0; the log ends at index 2",
	} {
		_, err = p.Trace(context.Background(), &protocol.Trace{Kind: protocol.TraceTicket, Offset: index})
		e := code.Of(err)
		require.Equal(t, protocol.OffsetOutOfRange, e.Code)
		require.Equal(t, text, e.Detail)
	}
}
