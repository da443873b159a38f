package server_test

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// later is a batch that is due in so long.
func later(d time.Duration, values ...string) []byte {
	return attributed(protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(time.Now().Add(d).UnixNano())}, values...)
}

// TestDelayedRunsAreAckedWithTickets: among ordinary runs, in order.
func TestDelayedRunsAreAckedWithTickets(t *testing.T) {
	for _, level := range []protocol.Level{protocol.LevelWritten, protocol.LevelDurable} {
		t.Run(level.String(), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				_, p, _ := queueOn(t)
				p.create("u", floor(level))
				h := p.open("u", 0).Handle
				var all []byte
				const rounds = 50
				for range rounds {
					all = append(all, run(protocol.LevelTopic, h, 0, batch("a", "b"))...)
					all = append(all, run(protocol.LevelTopic, h, 0, later(time.Hour, "c"), later(time.Hour, "d", "e"))...)
					all = append(all, run(protocol.LevelTopic, h, 0, later(time.Hour, "f"))...)
					all = append(all, run(protocol.LevelTopic, h, 0, batch("g"))...)
				}
				p.write(all)
				ticket := uint64(0)
				for i := range uint64(rounds) {
					for j, c := range []struct {
						records uint32
						flags   uint8
					}{{2, 0}, {3, protocol.AckTicket}, {1, protocol.AckTicket}, {1, 0}} {
						head, refused := p.ack(h)
						require.Nil(t, refused)
						require.Equal(t, c.flags, head.AckFlags())
						require.Equal(t, c.records, head.RecordCount())
						require.Equal(t, level, head.Level())
						switch j {
						case 0, 3:
							require.Equal(t, 3*i+uint64(j)/3*2, head.Offset(), "delayed messages take no offset")
						case 1:
							require.Greater(t, head.Offset(), ticket)
							ticket = head.Offset()
						case 2:
							require.Equal(t, ticket+2, head.Offset(), "each batch of a run has a ticket")
						}
					}
				}
				var list protocol.ScheduleListReply
				require.NoError(t, list.Decode(p.must(p.call(protocol.OpScheduleList, 0, 0, "u", &protocol.ScheduleList{}))))
				require.Equal(t, uint64(3*rounds), list.Waiting)
			})
		})
	}
}

func TestDelayedAndImmediateMessagesInOneRunAreRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, p, h := queueOn(t)
		for _, frames := range [][][]byte{{batch("a"), later(time.Hour, "b")}, {later(time.Hour, "b"), batch("a")}} {
			p.write(run(protocol.LevelTopic, h, 31, frames...))
			head, refused := p.ack(h)
			require.ErrorIs(t, refused, protocol.BadRequest)
			require.Equal(t, uint64(31), head.Offset())
		}
		p.write(run(protocol.LevelTopic, h, 32, attributed(protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: math.MaxInt64}, "v")))
		_, refused := p.ack(h)
		require.ErrorIs(t, refused, protocol.TooLarge)
		require.Zero(t, p.publish(h, protocol.LevelTopic, "v"), "nothing of them was appended")
	})
}

func TestDelayedMessagesArriveWhenDueOrFired(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		legacy := dialHermit(t, b.Addr(), protocol.LegacyHello{Kind: protocol.LegacyConsume, Group: "g", Topic: "t"})
		p.queueSubscribe(h, 1, "q", 100)
		p.write(run(protocol.LevelTopic, h, 1, later(time.Minute, "soon")))
		_, refused := p.ack(h)
		require.Nil(t, refused)
		b.Advance(time.Minute)
		d := p.handout()
		require.Equal(t, []string{"0:soon"}, d.messages())
		require.NotZero(t, d.frames[0].Prelude().Ticket)

		p.write(run(protocol.LevelTopic, h, 1, later(time.Hour, "one"), later(time.Hour, "two"), later(time.Hour, "three")))
		head, refused := p.ack(h)
		require.Nil(t, refused)
		ask := func(op protocol.Opcode, ticket, due uint64) bool {
			var reply protocol.ScheduleReply
			require.NoError(t, reply.Decode(p.must(p.call(op, 0, 0, "t", &protocol.ScheduleTicket{Index: ticket, Due: due}))))
			return reply.Done
		}
		first := head.Offset()
		require.True(t, ask(protocol.OpScheduleCancel, first, 0))
		require.False(t, ask(protocol.OpScheduleCancel, first, 0))
		require.True(t, ask(protocol.OpScheduleMove, first+1, uint64(time.Now().Add(2*time.Hour).UnixNano())))
		var list protocol.ScheduleListReply
		h2, body := p.call(protocol.OpScheduleList, 0, 0, "t", &protocol.ScheduleList{})
		require.NoError(t, list.Decode(p.must(h2, body)))
		require.Len(t, list.Items, 2)
		require.Equal(t, uint32(2), h2.RecordCount())
		id := p.send(protocol.OpScheduleFireNow, 0, 0, 0, "t", &protocol.ScheduleTicket{Index: first + 2})
		answered, handed := false, false
		for !answered || !handed {
			switch head, body := p.frame(); head.Magic() {
			case protocol.MagicDeliver:
				d := p.handoutOf(head, body)
				require.Equal(t, []string{"1:three"}, d.messages())
				handed = true
			default:
				require.Equal(t, id, head.Correlation())
				var reply protocol.ScheduleReply
				require.NoError(t, reply.Decode(p.must(head, body)))
				require.True(t, reply.Done)
				answered = true
			}
		}
		for i, want := range []string{"soon", "three"} {
			offset, _, payload, _ := legacy.frame()
			require.Equal(t, uint64(i), offset)
			require.Equal(t, want, payload, "legacy consumers see what was fired")
		}
	})
}

func TestExpiredMessagesAreAppendedButNotDelivered(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, p, h := queueOn(t)
		past := attributed(protocol.Prelude{Flags: protocol.FlagExpireAt, ExpireAt: 1}, "old")
		p.write(run(protocol.LevelTopic, h, 1, past))
		head, refused := p.ack(h)
		require.Nil(t, refused)
		require.Zero(t, head.Offset())
		p.publish(h, protocol.LevelTopic, "new")
		p.queueSubscribe(h, 1, "q", 10)
		list, _ := p.collectHandouts(1)
		require.Equal(t, []string{"1:new"}, list)
		var info protocol.SubscriptionInfo
		require.NoError(t, info.Decode(p.must(p.call(protocol.OpSubscriptionShow, 0, 0, "t", &protocol.SubscriptionName{Name: "q"}))))
		require.Equal(t, uint64(1), info.Counts.Expired)
	})
}

func TestPriorityLanesAreDeliveredHighestFirst(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, p, h := queueOn(t)
		for i := range 20 {
			lane := protocol.Prelude{Flags: protocol.FlagLane, Lane: protocol.LaneBackground}
			if i%2 == 1 {
				lane.Lane = protocol.LaneCritical
			}
			p.write(run(protocol.LevelTopic, h, 1, attributed(lane, fmt.Sprint(i))))
			_, refused := p.ack(h)
			require.Nil(t, refused)
		}
		p.queueSubscribe(h, 1, "q", 20, protocol.Setting{ID: protocol.SettingStrictLanes, Value: 1})
		list, _ := p.collectHandouts(20)
		for i, m := range list {
			offset := 2*i + 1
			if i >= 10 {
				offset = 2 * (i - 10)
			}
			require.Equal(t, fmt.Sprintf("%d:%d", offset, offset), m)
		}
	})
}
