package server_test

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// walOf is the one segment of partition 0 of a topic.
func walOf(t *testing.T, dir string) string {
	t.Helper()
	wals, err := filepath.Glob(filepath.Join(dir, "topics", "*", "0", "*.wal"))
	require.NoError(t, err)
	require.Len(t, wals, 1)
	return wals[0]
}

func overwrite(t *testing.T, name string, pos int64, text string) {
	t.Helper()
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	require.NoError(t, err)
	_, err = f.WriteAt([]byte(text), pos)
	require.NoError(t, err)
	require.NoError(t, f.Close())
}

func (p *peer) counts(topic, name string) protocol.QueueCounts {
	p.t.Helper()
	var info protocol.SubscriptionInfo
	require.NoError(p.t, info.Decode(p.must(p.call(protocol.OpSubscriptionShow, 0, 0, topic, &protocol.SubscriptionName{Name: name}))))
	require.True(p.t, info.Counts.Balanced() && info.Counts.Filtered() == 0, "%+v", info.Counts)
	return info.Counts
}

// TestQueueDoesNotSliceDamagedFrames: a slice has a check of its own, so the batch's is
// compared before.
func TestQueueDoesNotSliceDamagedFrames(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Dir: t.TempDir()})
		p := connect(t, b)
		p.create("t", floor(protocol.LevelWritten))
		h := p.open("t", 0).Handle
		p.publishTexts(h, 200, 100, 200)
		p.publish(h, protocol.LevelDurable, "last")
		size := int64(len(batch(texts(0, 100, 200)...)))
		overwrite(t, walOf(t, b.Dir()), size/2, "damage")
		p.queueSubscribe(h, 1, "q", 10)
		list, _ := p.collectHandouts(10)
		require.Equal(t, listed(100, 10, 200), list, "nothing of the damaged batch")
		p.quiet()
		c := p.counts("t", "q")
		require.Equal(t, uint64(100), c.Dead)
		require.Equal(t, uint64(10), c.Leased)
	})
}

// TestQueueSkipsDamageFoundAtStartup: what recovery found is dead to the subscription, and what
// lies behind it is handed out.
func TestQueueSkipsDamageFoundAtStartup(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Dir: t.TempDir()})
		p := connect(t, b)
		h := p.open("t", 0).Handle
		p.publishTexts(h, 10, 1, 1000)
		size := int64(len(batch(texts(0, 1, 1000)...)))
		killed := t.TempDir()
		require.NoError(t, os.CopyFS(killed, os.DirFS(b.Dir())))
		overwrite(t, walOf(t, killed), 4*size+500, "damage")

		b = testenv.Start(t, brokertest.Options{Dir: killed})
		p = connect(t, b)
		h = p.open("t", 0).Handle
		p.queueSubscribe(h, 1, "q", 100)
		list, runs := p.collectHandouts(9)
		require.Equal(t, append(listed(0, 4, 1000), listed(5, 5, 1000)...), list)
		for _, d := range runs {
			require.Empty(t, p.settle(1, d.items(protocol.SettleAck)...))
		}
		c := p.counts("t", "q")
		require.Equal(t, [2]uint64{9, 1}, [2]uint64{c.Acked, c.Dead})
	})
}

// TestQueueRetentionUnderASlowConsumerLosesNothingElse: of what it leased and was not sent yet,
// retention removes a part. That counts as expired and uses up no credit; everything else comes.
func TestQueueRetentionUnderASlowConsumerLosesNothingElse(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.create("t", floor(protocol.LevelWritten), protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 1 << 20},
			protocol.Setting{ID: protocol.SettingRetentionBytes, Value: 2 << 20})
		h := p.open("t", 0).Handle
		const size, leased, all = 10_000, 500, 1000
		p.publishTexts(h, leased, 10, size)
		c := tiny(t, b)
		o := c.open("t", 0)
		c.queueSubscribe(o.Handle, 1, "q", all)
		synctest.Wait()
		require.EqualValues(t, leased, p.counts("t", "q").Leased)
		for at := leased; at < all; at += 10 {
			p.publish(h, protocol.LevelTopic, texts(at, 10, size)...)
		}
		for range 4 { // checkpoints first, then what they have made superfluous
			b.Broker.Tend(t.Context())
		}
		start := partition(t, b, "t", 0).PartLog().Start()
		require.Greater(t, start, uint64(leased))
		seen := 0
		for next := uint64(0); next < all; {
			d := c.handout()
			require.GreaterOrEqual(t, d.grants[0].Base, next)
			next = d.grants[len(d.grants)-1].End()
			seen += d.count()
		}
		counts := p.counts("t", "q")
		require.Equal(t, uint64(all), counts.Accepted)
		require.GreaterOrEqual(t, seen, int(all-start))
		require.Equal(t, protocol.QueueCounts{Accepted: all, Leased: all - start, Expired: start}, counts)
	})
}

// Guarantee: a trace shows what happened to a message.
func TestQueuePeekAndTraceShowAMessagesHistory(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, p, h := queueOn(t)
		p.publishTexts(h, 3, 1, 10)
		p.queueSubscribe(h, 1, "q", 2, protocol.Setting{ID: protocol.SettingBackoffMin, Value: 60_000})
		_, runs := p.collectHandouts(2)
		items := runs[0].items(protocol.SettleNack)
		items[0].Records, items[0].Millis, items[0].Reason = 1, protocol.BackoffMillis, "no good"
		require.Empty(t, p.settle(1, items[0]))
		var peek protocol.PeekReply
		head, body := p.call(protocol.OpPeek, 0, 0, "t", &protocol.Peek{Name: "q"})
		require.NoError(t, peek.Decode(p.must(head, body)))
		require.Equal(t, uint32(len(peek.Items)), head.RecordCount())
		require.Equal(t, []protocol.MessageState{protocol.StateRetrying, protocol.StateLeased, protocol.StateReady},
			[]protocol.MessageState{peek.Items[0].State, peek.Items[1].State, peek.Items[2].State})
		var trace protocol.TraceReply
		head, body = p.call(protocol.OpTrace, 0, 0, "t", &protocol.Trace{Kind: protocol.TraceOffset})
		require.NoError(t, trace.Decode(p.must(head, body)))
		require.Equal(t, uint32(len(trace.Events)), head.RecordCount())
		var kinds []string
		for _, e := range trace.Events {
			kinds = append(kinds, e.Kind.String())
		}
		require.Equal(t, []string{"PUBLISHED", "DELIVERED", "NACKED"}, kinds[:3])
		require.Equal(t, "no good", trace.Events[2].Reason)
	})
}

func TestQueueSubscriptionLifecycle(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, p, _ := queueOn(t)
		spec := protocol.SubscriptionSpec{Name: "q", Settings: protocol.SubscriptionSettings{{ID: protocol.SettingVisibility, Value: 5000}}}
		var info protocol.SubscriptionInfo
		require.NoError(t, info.Decode(p.must(p.call(protocol.OpSubscriptionCreate, 0, 0, "t", &spec))))
		require.Equal(t, uint64(5000), info.Spec.Settings.Get(protocol.SettingVisibility))
		require.ErrorIs(t, p.refused(p.call(protocol.OpSubscriptionCreate, 0, 0, "t", &spec)), protocol.Exists)
		p.must(p.call(protocol.OpSubscriptionCreate, protocol.SubscriptionIfMissing, 0, "t", &spec))
		spec.Settings[0].Value = 6000
		require.NoError(t, info.Decode(p.must(p.call(protocol.OpSubscriptionCreate, protocol.SubscriptionAlter, 0, "t", &spec))))
		require.Equal(t, uint64(6000), info.Spec.Settings.Get(protocol.SettingVisibility))
		p.must(p.call(protocol.OpSubscriptionCreate, 0, 0, "t", &protocol.SubscriptionSpec{Name: "r"}))
		var list protocol.SubscriptionListReply
		head, body := p.call(protocol.OpSubscriptionList, 0, 0, "t", &protocol.SubscriptionList{})
		require.NoError(t, list.Decode(p.must(head, body)))
		require.Len(t, list.Items, 2)
		require.Equal(t, uint32(2), head.RecordCount())
		p.must(p.call(protocol.OpSubscriptionDelete, 0, 0, "t", &protocol.SubscriptionName{Name: "q"}))
		require.ErrorIs(t, p.refused(p.call(protocol.OpSubscriptionShow, 0, 0, "t", &protocol.SubscriptionName{Name: "q"})), protocol.UnknownSubscription)
		old := info.Generation
		require.NoError(t, info.Decode(p.must(p.call(protocol.OpSubscriptionCreate, 0, 0, "t", &spec))))
		require.Greater(t, info.Generation, old)
	})
}

// TestQueueReleasesUnsentLeasesAtOnce: the consumer that ends has taken what its
// socket holds and no more.
func TestQueueReleasesUnsentLeasesAtOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		const messages = 3000
		p.publishTexts(h, messages, 300, 2000)
		c := tiny(t, b)
		o := c.open("t", 0)
		limits := []protocol.Setting{{ID: protocol.SettingConsumerInFlight, Value: messages}, {ID: protocol.SettingVisibility, Value: uint64(time.Hour / time.Millisecond)}}
		c.queueSubscribe(o.Handle, 1, "q", messages, limits...)
		synctest.Wait()
		require.EqualValues(t, messages, p.counts("t", "q").Leased)
		require.NoError(t, c.nc.Close())
		p.queueSubscribe(h, 2, "q", messages, limits...)
		for got := 0; got < messages; {
			d := p.handout()
			for _, g := range d.grants {
				require.LessOrEqual(t, g.Attempt, uint16(2))
			}
			got += d.count()
		}
	})
}
