package partition

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// tracePages follows a trace to its end. It returns the offsets or tickets of the events of one kind on each page.
func tracePages(t *testing.T, p *Core, m protocol.Trace, kind protocol.TraceEventKind) (pages [][]uint64) {
	for more := true; more; {
		reply, err := p.Trace(t.Context(), &m)
		require.NoError(t, err)
		var found []uint64
		for _, e := range reply.Events {
			if e.Kind == kind && kind == protocol.TraceScheduled {
				found = append(found, e.Index)
			} else if e.Kind == kind {
				found = append(found, e.Offset)
			}
		}
		pages, more, m.From = append(pages, found), reply.More, protocol.At(reply.Next)
	}
	return pages
}

func byKey(key string) protocol.Trace {
	return protocol.Trace{Kind: protocol.TraceKey, Value: key, From: protocol.Start, To: protocol.End}
}

func TestATraceByKeyReportsEachMessageOnceOverItsPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := openPartition(t)
		var want []uint64
		for i := range uint64(120) {
			publishKeys(t, p, 0, "other", "wanted")
			want = append(want, 2*i+1)
		}
		for _, limit := range []uint32{0, 7} {
			m := byKey("wanted")
			m.Limit = limit
			pages := tracePages(t, p, m, protocol.TracePublished)
			require.Greater(t, len(pages), 2)
			require.Equal(t, want, slices.Concat(pages...))
		}

		m := byKey("wanted")
		m.From, m.To = protocol.At(2), protocol.At(7)
		require.Equal(t, [][]uint64{{3, 5}}, tracePages(t, p, m, protocol.TracePublished))
	})
}

func TestATraceFindsADelayedMessageByItsKeyAndByItsTicket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := openPartition(t)
		publishKeys(t, p, 0, "other")
		tickets := scheduleHours(t, p, 1, 2, 3)
		synctest.Wait()
		want := [][]uint64{{tickets[1]}}
		require.Equal(t, want, tracePages(t, p, byKey("2"), protocol.TraceScheduled))
		require.Equal(t, want, tracePages(t, p, protocol.Trace{Kind: protocol.TraceTicket, Offset: tickets[1]}, protocol.TraceScheduled))

		for _, noTicket := range []uint64{0, 1, 100} {
			_, err := p.Trace(t.Context(), &protocol.Trace{Kind: protocol.TraceTicket, Offset: noTicket})
			require.ErrorIs(t, err, protocol.OffsetOutOfRange, noTicket)
		}
	})
}
