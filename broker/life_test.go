package broker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A message may be acked after its life has ended. What comes back is not delivered again.
func TestMessageWhoseLifeEndedWhileItWasOutExpiresWhenItComesBack(t *testing.T) {
	for _, own := range []bool{false, true} {
		t.Run(map[bool]string{false: "topic's", true: "its own"}[own], func(t *testing.T) {
			var c clock
			b := open(t, at(vfs.NewMem(), &c))
			var s protocol.TopicSettings
			if !own {
				s = protocol.TopicSettings{{ID: protocol.SettingTTL, Value: 5000}}
			}
			_, err := b.Create("t", s)
			require.NoError(t, err)
			p := obtain(t, b, "t")
			var pre protocol.Prelude
			if own {
				pre = protocol.Prelude{Flags: protocol.FlagExpireAt, ExpireAt: uint64(c.now() + 5*second)}
			}
			put(t, p, marked(t, pre, "a", "b", "c"))
			w, _ := consume(t, p, group("g", uint64(protocol.SettingBackoffMin), 0), 1)
			g := append(lease(t, w, 1), lease(t, w, 1)...)
			c.ns.Add(10 * second)
			put(t, p, marked(t, protocol.Prelude{}, "d"))
			require.Equal(t, protocol.QueueCounts{Accepted: 4, Ready: 1, Leased: 2, Expired: 1}, account(t, p, "g"))
			settle(t, w, protocol.SettleNack, g[0], 0)
			require.Equal(t, []uint64{3}, offsets(lease(t, w, 5)))
			settle(t, w, protocol.SettleAck, g[1], 0)
			require.Equal(t, protocol.QueueCounts{Accepted: 4, Leased: 1, Acked: 1, Expired: 2}, account(t, p, "g"))
		})
	}
}

// The answer is current even without a consumer.
func TestAccountAndPeekNoticeWhatHasExpired(t *testing.T) {
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	p := obtain(t, b, "t")
	short := protocol.Prelude{Flags: protocol.FlagExpireAt, ExpireAt: uint64(c.now() + second)}
	for _, name := range []string{"x", "y"} {
		w, _ := consume(t, p, group(name), 1)
		w.Close()
	}
	put(t, p, marked(t, short, "a", "b"))
	put(t, p, marked(t, protocol.Prelude{}, "c"))
	put(t, p, marked(t, short, "d"))
	require.Equal(t, protocol.QueueCounts{Accepted: 4, Ready: 4}, account(t, p, "x"))
	c.ns.Add(2 * second)
	require.Equal(t, protocol.QueueCounts{Accepted: 4, Ready: 1, Expired: 3}, account(t, p, "x"))
	reply, err := p.Peek(&protocol.Peek{Name: "y", State: protocol.StateAny})
	require.NoError(t, err)
	require.Len(t, reply.Items, 1)
	require.EqualValues(t, 2, reply.Items[0].Offset)
}
