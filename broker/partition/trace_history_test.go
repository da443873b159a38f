package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/protocol"
)

func (r *running) traceKinds(m protocol.Trace) (kinds []protocol.TraceEventKind) {
	reply, err := r.p.Trace(r.Context(), &m)
	require.NoError(r, err)
	for _, e := range reply.Events {
		kinds = append(kinds, e.Kind)
	}
	return kinds
}

func TestATraceTellsWhatEachQueueDidWithAMessage(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		r.addQueue(2, protocol.SubscriptionSpec{Name: "other"})
		r.publish("a")
		require.NoError(r, r.p.transactions.Transact(r.Context(), r.forward(1, acking("q", r.join(1, ConsumerOptions{}).take())), nil))
		r.join(2, ConsumerOptions{}).finish(protocol.SettleNack, "failed")
		interrupt(r)
		want := []protocol.TraceEventKind{protocol.TracePublished, protocol.TraceDelivered, protocol.TraceAcked,
			protocol.TraceDelivered, protocol.TraceNacked, protocol.TraceRetained}
		require.Equal(r, want, r.traceKinds(protocol.Trace{Kind: protocol.TraceOffset}))

		reply, err := r.p.Trace(r.Context(), new(byKey("a")))
		require.NoError(r, err)
		require.Equal(r, reply.Events[0].At+uint64(time.Hour), reply.Events[len(want)-1].Until)
	}, protocol.Setting{ID: protocol.SettingRetention, Value: uint64(time.Hour.Milliseconds())})
}

func TestATraceByKeyPassesOverDamagedAbortedAndHeldMessages(t *testing.T) {
	withRunning(t, func(r *running) {
		target := r.peer
		target.publish("wanted")
		damaged := target.p.log.Written().Index
		target.publish("wanted")
		target.lose(damaged)
		r.endInPeer(false)
		target.publish("wanted")
		r.openTransaction("id")
		target.publish("wanted")
		require.Equal(r, [][]uint64{{1, 3}}, tracePages(r.T, target.p, byKey("wanted"), protocol.TracePublished))
		require.Equal(r, []health.Kind{health.Damaged}, target.findings())
	})
}
