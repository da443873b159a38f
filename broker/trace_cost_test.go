package broker

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// traceKinds returns the kinds of the events that say what happened to a message, each with its queue.
func traceKinds(t testing.TB, p *Partition, m protocol.Trace) (list []string) {
	t.Helper()
	reply, err := p.Trace(t.Context(), &m)
	require.NoError(t, err)
	for _, e := range reply.Events {
		if e.Kind != protocol.TraceRetained && e.Kind != protocol.TraceReplicated {
			list = append(list, strings.TrimSpace(e.Kind.String()+" "+e.Subscription))
		}
	}
	return list
}

// finishJobs publishes jobs, and acks each when backlog more have followed it. It waits for no flush.
func finishJobs(t testing.TB, p *Partition, w *partition.Consumer, jobs, backlog, valueBytes int) {
	value := strings.Repeat("x", valueBytes)
	for i := range jobs + backlog {
		if i < jobs {
			_, err := p.Append(entry(t, value), false)
			require.NoError(t, err)
		}
		if i >= backlog {
			g := lease(t, w, 1)[0]
			_, err := w.Settle([]protocol.SettleItem{{Verb: protocol.SettleAck, Lease: g.Lease, Base: g.Base, Records: 1}}, new(protocol.SettleReply))
			require.NoError(t, err)
		}
	}
}

// mostReadByATrace returns how many bytes the traces of some finished jobs read at most, also after a restart.
func mostReadByATrace(t testing.TB, jobs, backlog, valueBytes int) (most int64) {
	var c clock
	var cost diskCost
	disk := vfs.NewMem()
	b := cost.open(t, disk, &c)
	_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(protocol.LevelWritten)}})
	require.NoError(t, err)
	w, _ := consume(t, obtain(t, b, "t"), group("g"), 1)
	finishJobs(t, obtain(t, b, "t"), w, jobs, backlog, valueBytes)
	for range 2 {
		for _, offset := range []int{5, 1023, jobs / 2, jobs - 1} {
			cost.readBytes.Store(0)
			require.Equal(t, []string{"PUBLISHED", "DELIVERED g", "ACKED g"}, traceKinds(t, obtain(t, b, "t"), protocol.Trace{Offset: uint64(offset)}))
			most = max(most, cost.readBytes.Load())
		}
		require.NoError(t, b.Close())
		b = cost.open(t, disk, &c)
	}
	return most
}

func TestTraceOfAFinishedJobReadsLittle(t *testing.T) {
	for _, backlog := range []int{0, 2500} {
		require.Less(t, mostReadByATrace(t, 5000, backlog, 500), int64(1<<20), "backlog of %d", backlog)
	}
}

func BenchmarkScaleTrace(b *testing.B) {
	for _, jobs := range []int{100_000, 1_000_000} {
		b.Run(fmt.Sprint(jobs), func(b *testing.B) {
			b.ReportMetric(float64(mostReadByATrace(b, jobs, jobs/10, 100))/1024, "KiB-read")
		})
	}
}

// Each event is far from the others, so it is found only if the index has its record.
func TestTraceFindsEventsThatAreFarApart(t *testing.T) {
	var c clock
	o := at(vfs.NewMem(), &c)
	o.CheckpointBytes = 512
	b := open(t, o)
	p := obtain(t, b, "t")
	pad := func() {
		for range 100 {
			_, _, err := p.Schedule(delayed(t, c.now()+3600*second, "other"), false)
			require.NoError(t, err)
		}
	}
	w, _ := consume(t, p, group("g"), 1)
	ticket := scheduleOne(t, p, c.now()+60*second, "job")
	pad()
	_, err := p.Delays().Move(t.Context(), ticket, c.now()+second)
	require.NoError(t, err)
	pad()
	c.ns.Add(second)
	until(t, "fired", func() bool { b.Tick(); return p.PartLog().Visible().Offset == 1 })
	for _, verb := range []protocol.SettleVerb{protocol.SettleRelease, protocol.SettleAck} {
		pad()
		grant := lease(t, w, 1)[0]
		pad()
		settle(t, w, verb, grant, 0)
	}
	pad()
	later, _ := consume(t, p, group("later"), 2)
	pad()
	until(t, "backfilled", func() bool { return len(lease(t, later, 1)) == 1 })
	require.NoError(t, b.DeleteSubscription(t.Context(), "t", "later"))

	want := []string{"SCHEDULED", "MOVED", "FIRED", "DELIVERED g", "RELEASED g", "DELIVERED g", "ACKED g", "DELIVERED later"}
	byTicket := protocol.Trace{Kind: protocol.TraceTicket, Offset: ticket}
	require.Equal(t, want, traceKinds(t, p, byTicket))
	require.NoError(t, p.Inspect().Rebuild())
	require.Equal(t, want, traceKinds(t, p, byTicket))

	crashed := o
	crashed.FS = o.FS.(*vfs.Mem).CrashClean()
	require.Equal(t, want, traceKinds(t, obtain(t, open(t, crashed), "t"), byTicket), "from the log")
	require.NoError(t, b.Close())
	require.Equal(t, want, traceKinds(t, obtain(t, open(t, o), "t"), byTicket), "from the checkpoint")
}
