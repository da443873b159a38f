package server_test

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// settleFrame is the bytes of a SETTLE of one message.
func settleFrame(correlation uint64, sub uint32, it protocol.SettleItem) []byte {
	return request(protocol.OpSettle, 0, 0, correlation, 0, "", &protocol.Settle{Subscription: sub, Items: []protocol.SettleItem{it}})
}

// ackOf settles one message of a grant.
func ackOf(g protocol.Grant, i uint32) protocol.SettleItem {
	return protocol.SettleItem{Verb: protocol.SettleAck, Lease: g.Lease, Base: g.Base + uint64(i), Records: 1}
}

func (p *peer) settleReply(correlation uint64) protocol.SettleReply {
	h, b := p.frame()
	require.Equal(p.t, correlation, h.Correlation())
	require.Equal(p.t, protocol.OpSettle, h.Opcode())
	var reply protocol.SettleReply
	require.NoError(p.t, reply.Decode(p.must(h, b)))
	require.Equal(p.t, uint32(len(reply.Refused)), h.RecordCount())
	return reply
}

// TestSettlePipelinedRequestsAreAnsweredInOrder: ten thousand SETTLEs of one message in one write, every
// hundredth of which is for a lease that there is not.
func TestSettlePipelinedRequestsAreAnsweredInOrder(t *testing.T) {
	for _, level := range []protocol.Level{protocol.LevelWritten, protocol.LevelDurable} {
		t.Run(level.String(), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b, p, _ := queueOn(t)
				p.create("u", floor(level))
				h := p.open("u", 0).Handle
				const messages = 10_000
				p.publishTexts(h, messages, 1000, 10)
				p.queueSubscribe(h, 3, "q", messages, protocol.Setting{ID: protocol.SettingConsumerInFlight, Value: messages},
					protocol.Setting{ID: protocol.SettingMaxInFlight, Value: messages})
				_, runs := p.collectHandouts(messages)
				var all []byte
				n := uint64(0)
				for _, d := range runs {
					for _, g := range d.grants {
						for i := range g.Records {
							it := ackOf(g, i)
							if n%100 == 7 {
								it.Lease = 1 << 60
							}
							all = append(all, settleFrame(n, 3, it)...)
							n++
						}
					}
				}
				require.Equal(t, uint64(messages), n)
				go func() { _, err := p.nc.Write(all); requireNoError(t, err) }()
				for i := range n {
					reply := p.settleReply(i)
					if i%100 != 7 {
						require.Empty(t, reply.Refused, "request %d", i)
						continue
					}
					require.Len(t, reply.Refused, 1)
					require.Zero(t, reply.Refused[0].Item, "items are counted in their own request")
					require.Equal(t, protocol.LeaseLost, reply.Refused[0].Status)
				}
				require.Equal(t, uint64(messages/100), stat(b, "settle_refusals"))
				var info protocol.SubscriptionInfo
				require.NoError(t, info.Decode(p.must(p.call(protocol.OpSubscriptionShow, 0, 0, "u", &protocol.SubscriptionName{Name: "q"}))))
				require.Equal(t, uint64(messages-messages/100), info.Counts.Acked)
				require.Equal(t, uint64(messages/100), info.Counts.Leased)
			})
		})
	}
}

func TestSettleReportsEachRefusedItemInItsOwnRequest(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, p, h := queueOn(t)
		p.publishTexts(h, 10, 10, 10)
		p.queueSubscribe(h, 1, "q", 10)
		_, runs := p.collectHandouts(10)
		g := runs[0].grants[0]
		lost := ackOf(g, 0)
		lost.Lease++
		twice := ackOf(g, 0)
		strange := ackOf(g, 4)
		strange.Verb = 77
		var all []byte
		for i, items := range [][]protocol.SettleItem{{lost, ackOf(g, 0), lost}, {ackOf(g, 1)}, {}, {ackOf(g, 2), twice, ackOf(g, 3), strange}} {
			all = append(all, request(protocol.OpSettle, 0, 0, uint64(i), 0, "", &protocol.Settle{Subscription: 1, Items: items})...)
		}
		all = append(all, settleFrame(4, 9, ackOf(g, 4))...)
		p.write(all)
		require.Equal(t, []uint32{0, 2}, itemsOf(p.settleReply(0)))
		require.Empty(t, p.settleReply(1).Refused)
		require.Empty(t, p.settleReply(2).Refused)
		require.Equal(t, []uint32{1, 3}, itemsOf(p.settleReply(3)))
		head, body := p.response(protocol.OpSettle, 4)
		require.ErrorIs(t, p.refused(head, body), protocol.UnknownSubscription)
	})
}

func itemsOf(m protocol.SettleReply) (list []uint32) {
	for _, r := range m.Refused {
		list = append(list, r.Item)
	}
	return list
}

// TestSettleReplyWithManyRefusalsFitsAControlFrame: the most items that one SETTLE may have, all refused.
func TestSettleReplyWithManyRefusalsFitsAControlFrame(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, p, h := queueOn(t)
		p.queueSubscribe(h, 1, "q", 10)
		items := make([]protocol.SettleItem, protocol.MaxSettleItems)
		for i := range items {
			items[i] = protocol.SettleItem{Verb: protocol.SettleAck, Lease: 1 << 62, Base: 1 << 50, Records: 1}
		}
		refused := p.settle(1, items...)
		require.Len(t, refused, protocol.MaxSettleItems)
		for i, r := range refused {
			require.Equal(t, uint32(i), r.Item)
			require.NotEqual(t, protocol.OK, r.Status)
		}
		items = append(items, items[0])
		require.ErrorIs(t, p.refused(p.call(protocol.OpSettle, 0, 0, "", &protocol.Settle{Subscription: 1, Items: items})), protocol.BadRequest)
	})
}

// TestSettlesAndRunsOfAConnectionKeepTheirOrder: what a worker made of a message is in the log
// before the message counts as done, and what it did to one partition happens as it came.
func TestSettlesAndRunsOfAConnectionKeepTheirOrder(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, p, h := queueOn(t)
		p.create("results", floor(protocol.LevelWritten))
		results := p.open("results", 0).Handle
		p.publishTexts(h, 4, 1, 10)
		p.queueSubscribe(h, 1, "q", 4)
		_, runs := p.collectHandouts(4)
		var grants []protocol.Grant
		for _, d := range runs {
			grants = append(grants, d.grants...)
		}
		g := grants[0]
		var all []byte
		for i := range uint32(4) {
			all = append(all, run(protocol.LevelTopic, results, 1, batch("result"))...)
			all = append(all, settleFrame(uint64(i), 1, ackOf(g, i))...)
			all = append(all, run(protocol.LevelTopic, h, 1, batch("follow-up"))...)
		}
		p.write(all)
		var index []uint64 // of frames of topic t
		answers := map[protocol.Magic]int{}
		for range 12 {
			head, _ := p.frame()
			answers[head.Magic()]++
		}
		require.Equal(t, map[protocol.Magic]int{protocol.MagicAck: 8, protocol.MagicResponse: 4}, answers)
		p.subscribe(h, 9, protocol.Subscribe{From: protocol.Start, HasTo: true, To: protocol.End, Credit: 1 << 20})
		var kinds []string
		for _, f := range p.deliver().frames {
			index = append(index, f.Index())
			switch {
			case f.Opcode() == protocol.ControlSettle:
				kinds = append(kinds, "settle")
			case f.Opcode() == 0 && f.Header().Offset() >= 4:
				kinds = append(kinds, "follow-up")
			}
		}
		require.IsIncreasing(t, index)
		require.Equal(t, "settle follow-up", strings.Join(kinds[:2], " "), "of one handle in the order in which they came")
		require.Equal(t, "follow-up", kinds[len(kinds)-1])
	})
}

func TestSettleIsRefusedWhenTheDiskFails(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var failing atomic.Bool
		b := faulty(t, func(op vfs.Op) error {
			if failing.Load() && op.Kind == vfs.OpSync && strings.HasSuffix(op.Name, ".wal") {
				return syscall.EIO
			}
			return nil
		})
		p := connect(t, b)
		p.create("t", floor(protocol.LevelDurable))
		h := p.open("t", 0).Handle
		p.publishTexts(h, 2, 1, 10)
		p.queueSubscribe(h, 1, "q", 2)
		_, runs := p.collectHandouts(2)
		failing.Store(true)
		p.write(settleFrame(5, 1, ackOf(runs[0].grants[0], 0)))
		for {
			head, body := p.frame()
			if head.Correlation() == 5 && head.Opcode() == protocol.OpSettle {
				require.ErrorIs(t, p.refused(head, body), protocol.StorageFailed)
				return
			}
		}
	})
}

func TestSettleIsAnsweredAfterAHalfClose(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, _ := queueOn(t)
		p.create("u", floor(protocol.LevelDurable))
		h := p.open("u", 0).Handle
		p.publishTexts(h, 100, 100, 10)
		p.queueSubscribe(h, 1, "q", 100)
		_, runs := p.collectHandouts(100)
		var all []byte
		for i := range uint32(100) {
			all = append(all, settleFrame(uint64(i), 1, ackOf(runs[0].grants[0], i))...)
		}
		p.write(all)
		p.closeWrite()
		for i := range uint64(100) {
			require.Empty(t, p.settleReply(i).Refused)
		}
		p.eof()
		require.Equal(t, uint64(100), stat(b, "settles"))
	})
}

func TestSettleRefusalNamesTheLimitAndItsSetting(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, p, h := queueOn(t)
		p.publishTexts(h, 1, 1, 10)
		p.queueSubscribe(h, 3, "q", 1)
		_, runs := p.collectHandouts(1)
		it := ackOf(runs[0].grants[0], 0)
		it.Verb, it.Millis = protocol.SettleExtend, 12*3600*1000+1
		p.write(settleFrame(9, 3, it))
		reply := p.settleReply(9)
		require.Len(t, reply.Refused, 1)
		require.EqualError(t, reply.Refused[0].Err(), "BAD_REQUEST: lease extension in ms: 43200001 exceeds the limit of 43200000 (visibility)")
	})
}
