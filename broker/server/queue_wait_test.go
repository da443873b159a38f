package server_test

import (
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// gate holds the disk's flushes back while it is shut.
type gate struct {
	mu    sync.Mutex
	moved sync.Cond // of mu
	shut  bool      // guarded by mu
}

// gated is a broker with a gate before its disk.
func gated(t *testing.T) (*brokertest.Broker, *gate) {
	g := &gate{}
	g.moved.L = &g.mu
	b := faulty(t, func(op vfs.Op) error {
		if op.Kind == vfs.OpSync && strings.HasSuffix(op.Name, ".wal") {
			g.mu.Lock()
			for g.shut {
				g.moved.Wait()
			}
			g.mu.Unlock()
		}
		return nil
	})
	t.Cleanup(func() { g.set(false) })
	return b, g
}

func (g *gate) set(shut bool) {
	g.mu.Lock()
	g.shut = shut
	g.moved.Broadcast()
	g.mu.Unlock()
}

func TestQueueHoldsMessagesUntilTheirLeaseIsDurable(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, disk := gated(t)
		p := connect(t, b)
		p.create("t", floor(protocol.LevelDurable))
		h := p.open("t", 0).Handle
		p.publishTexts(h, 3, 1, 10)
		for _, committed := range []uint64{0, 1} {
			id, name := uint32(committed), []string{"at once", "committed"}[committed]
			p.queueSubscribe(h, id, name, 0, protocol.Setting{ID: protocol.SettingLeaseCommitted, Value: committed})
			before := stat(b, "leases")
			disk.set(true)
			p.credit(id, 3)
			if committed == 1 {
				synctest.Wait()
				require.Greater(t, stat(b, "leases"), before)
				p.quiet()
				p.credit(id, 1)
				p.quiet()
				disk.set(false)
			}
			list, _ := p.collectHandouts(3)
			require.Equal(t, listed(0, 3, 10), list)
			disk.set(false)
		}
	})
}

func TestQueueUnsubscribeReleasesHeldMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, disk := gated(t)
		p := connect(t, b)
		p.create("t", floor(protocol.LevelDurable))
		h := p.open("t", 0).Handle
		p.publishTexts(h, 3, 1, 10)
		p.queueSubscribe(h, 1, "q", 0, protocol.Setting{ID: protocol.SettingLeaseCommitted, Value: 1})
		disk.set(true)
		p.credit(1, 3)
		synctest.Wait()
		require.Positive(t, stat(b, "leases"))
		p.must(p.call(protocol.OpUnsubscribe, 0, 0, "", &protocol.Unsubscribe{Subscription: 1}))
		require.Equal(t, uint64(3), p.counts("t", "q").Ready)
		require.Zero(t, partition(t, b, "t", 0).PartLog().Waiters())
		disk.set(false)
		p.quiet()
	})
}

// Guarantee: a confirmed ack is durable.
func TestSettleIsAnsweredAtTheTopicsDurability(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, disk := gated(t)
		p := connect(t, b)
		for _, level := range []protocol.Level{protocol.LevelWritten, protocol.LevelDurable} {
			p.create(level.String(), floor(level))
			h := p.open(level.String(), 0).Handle
			p.publishTexts(h, 2, 2, 10)
			p.queueSubscribe(h, uint32(level), "q", 2)
			_, runs := p.collectHandouts(2)
			disk.set(true)
			p.write(settleFrame(50, uint32(level), ackOf(runs[0].grants[0], 0)))
			if level == protocol.LevelDurable {
				p.quiet()
				require.Equal(t, uint64(1), p.counts(level.String(), "q").Acked, "it has taken effect")
				disk.set(false)
			}
			require.Empty(t, p.settleReply(50).Refused)
			disk.set(false)
		}
	})
}

// TestSettleBacklogBlocksTheReader: what waits for the disk is bounded.
func TestSettleBacklogBlocksTheReader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, disk := gated(t)
		p := connect(t, b)
		p.create("t", floor(protocol.LevelDurable))
		h := p.open("t", 0).Handle
		p.publishTexts(h, 1, 1, 10)
		p.queueSubscribe(h, 1, "q", 1)
		_, runs := p.collectHandouts(1)
		const settles = 40_000
		it := ackOf(runs[0].grants[0], 0)
		it.Verb, it.Records = protocol.SettleExtend, 0
		var all []byte
		for i := range uint64(settles) {
			all = append(all, settleFrame(i, 1, it)...)
		}
		disk.set(true)
		go func() { _, err := p.nc.Write(all); requireNoError(t, err) }()
		synctest.Wait()
		require.Positive(t, stat(b, "backpressure_waits"))
		require.Less(t, stat(b, "settles"), uint64(settles*3/4))
		disk.set(false)
		for i := range uint64(settles) {
			require.Empty(t, p.settleReply(i).Refused)
		}
	})
}

func TestRequestWaitEndsAtItsTimeout(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, disk := gated(t)
		p := connect(t, b)
		p.create("t", floor(protocol.LevelDurable))
		p.open("t", 0)
		disk.set(true)
		id := p.send(protocol.OpSubscriptionCreate, 0, 50, 0, "t", &protocol.SubscriptionSpec{Name: "q"})
		e := p.refused(p.response(protocol.OpSubscriptionCreate, id))
		require.Contains(t, []protocol.Code{protocol.UnknownOutcome, protocol.Timeout}, e.Code)
		// One that would wait longer does not keep the server from ending.
		p.send(protocol.OpSubscriptionCreate, 0, 0, 0, "t", &protocol.SubscriptionSpec{Name: "r"})
		q := connect(t, b)
		q.quiet()
		require.NoError(t, b.Server.Close())
		disk.set(false)
	})
}
