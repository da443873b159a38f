package server_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// numbered is a batch of producer 7; its values are for the reader of the test.
func numbered(epoch uint16, first uint32, values ...string) []byte {
	return attributed(protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: 7, ProducerEpoch: epoch, FirstSequence: first}, values...)
}

func (p *peer) initProducer(handle uint32, id uint64, epoch uint16) protocol.ProducerInitReply {
	p.t.Helper()
	var reply protocol.ProducerInitReply
	require.NoError(p.t, reply.Decode(p.must(p.call(protocol.OpProducerInit, 0, handle, "", &protocol.ProducerInit{ProducerID: id, Epoch: epoch}))))
	return reply
}

// answer reads the ACKs of one run, as a client does, and tells them as text.
func (p *peer) answer(handle uint32) (s string) {
	p.t.Helper()
	for {
		h, refused := p.ack(handle)
		flags := h.AckFlags()
		if refused != nil {
			require.Zero(p.t, flags&^protocol.AckMore)
			s += fmt.Sprintf("%s of %d", refused.Code.Name(), h.Offset())
		} else {
			s += fmt.Sprintf("[%s%d+%d%s]", strings.Repeat("#", int(flags&protocol.AckTicket)), h.Offset(), h.RecordCount(), strings.Repeat("*", int(flags&protocol.AckDuplicate)/2))
		}
		if flags&protocol.AckMore == 0 {
			return s
		}
	}
}

// Guarantee: a producer stores each message once and in order, and reports its outcome.
func TestProducerRetryOnAnotherConnectionIsStoredOnce(t *testing.T) {
	for _, level := range []protocol.Level{protocol.LevelWritten, protocol.LevelDurable} {
		t.Run(level.String(), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				p := connect(t, b)
				p.create("t", floor(level))
				h := p.open("t", 0).Handle
				require.EqualValues(t, 0, p.publish(h, protocol.LevelTopic, "before"))
				one, two, three := numbered(0, 0, "a", "b"), numbered(0, 2, "c"), numbered(0, 3, "d", "e")
				p.write(run(protocol.LevelTopic, h, 1, one))
				require.Equal(t, "[1+2]", p.answer(h))
				p.write(run(protocol.LevelTopic, h, 2, two))
				require.Equal(t, "[3+1]", p.answer(h))
				p.publish(h, protocol.LevelTopic, "between")

				again := connect(t, b) // the ACK of the second run was lost, say
				h = again.open("t", 0).Handle
				var all []byte
				all = append(all, run(protocol.LevelTopic, h, 1, two)...)
				all = append(all, run(protocol.LevelTopic, h, 2, two, three)...)
				all = append(all, run(protocol.LevelTopic, h, 3, batch("x"))...)
				all = append(all, run(protocol.LevelTopic, h, 4, one, two, three)...)
				all = append(all, run(protocol.LevelTopic, h, 5, numbered(0, 9, "gap"))...)
				all = append(all, run(protocol.LevelTopic, h, 6, numbered(0, 5, "f"))...)
				again.write(all)
				for _, want := range []string{"[3+1*]", "[3+1*][5+2]", "[7+1]", "[1+3*][5+2*]", "OUT_OF_SEQUENCE of 5", "[8+1]"} {
					require.Equal(t, want, again.answer(h))
				}
				again.subscribe(h, 1, protocol.Subscribe{From: protocol.Start, HasTo: true, To: protocol.End, Credit: 1 << 20})
				list, _ := again.collect(0, 9)
				require.Equal(t, []string{"0:before", "1:a", "2:b", "3:c", "4:between", "5:d", "6:e", "7:x", "8:f"}, list)
				require.Positive(t, stat(b, "duplicates"))
				require.EqualValues(t, 1, stat(b, "sequence_refusals"))
				require.EqualValues(t, 1, stat(b, "producers"))
			})
		})
	}
}

func TestProducerIDsAreUniqueAndEpochsFence(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		h := p.open("t", 0).Handle
		seen := map[uint64]bool{0: true}
		for range 100 {
			r := p.initProducer(h, 0, 0)
			require.Zero(t, r.Epoch)
			require.False(t, seen[r.ProducerID])
			seen[r.ProducerID] = true
		}
		refused := p.refused(p.call(protocol.OpProducerInit, 0, h, "", &protocol.ProducerInit{Epoch: 1}))
		require.ErrorIs(t, refused, protocol.BadRequest)
		refused = p.refused(p.call(protocol.OpProducerInit, 0, h+1, "", &protocol.ProducerInit{}))
		require.ErrorIs(t, refused, protocol.UnknownHandle)
		require.Equal(t, protocol.ProducerInitReply{ProducerID: 7, Epoch: 1}, p.initProducer(h, 7, 0))
		p.write(run(protocol.LevelTopic, h, 1, numbered(1, 0, "a")))
		require.Equal(t, "[0+1]", p.answer(h))

		other := connect(t, b)
		o := other.open("t", 0).Handle
		require.EqualValues(t, 2, other.initProducer(o, 7, 0).Epoch)
		p.write(run(protocol.LevelTopic, h, 2, numbered(1, 1, "b")))
		require.Equal(t, "FENCED of 2", p.answer(h))
		other.write(run(protocol.LevelTopic, o, 1, numbered(2, 0, "c")))
		require.Equal(t, "[1+1]", other.answer(o))
		other.write(slices.Concat(run(protocol.LevelTopic, o, 2, numbered(2, 1, "d")),
			request(protocol.OpProducerInit, 0, 0, 77, o, "", &protocol.ProducerInit{ProducerID: 7}), run(protocol.LevelTopic, o, 3, numbered(2, 2, "e"))))
		require.Equal(t, "[2+1]", other.answer(o), "what was sent before takes effect before")
		head, payload := other.response(protocol.OpProducerInit, 77)
		require.Equal(t, protocol.OK, head.Status(), "%q", payload)
		require.Equal(t, "FENCED of 3", other.answer(o))

		refused = p.refused(p.call(protocol.OpProducerInit, 0, h, "", &protocol.ProducerInit{ProducerID: 7, Epoch: 1}))
		require.ErrorIs(t, refused, protocol.Fenced, "who was fenced fences nobody")
		require.EqualValues(t, 3, refused.Epoch)
		require.EqualValues(t, 4, other.initProducer(o, 7, 3).Epoch)
		require.EqualValues(t, 10, other.initProducer(o, 7, 9).Epoch, "the broker had forgotten some")
	})
}

func TestProducerRetriesOfDelayedBatchesKeepTheirTickets(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		h := p.open("t", 0).Handle
		at := func(first uint32, value string) []byte {
			return attributed(protocol.Prelude{Flags: protocol.FlagProducer | protocol.FlagDeliverAt, ProducerID: 7, FirstSequence: first,
				DeliverAt: uint64(time.Now().Add(time.Hour).UnixNano())}, value)
		}
		p.write(slices.Concat(run(protocol.LevelTopic, h, 1, numbered(0, 0, "a")), run(protocol.LevelTopic, h, 2, at(1, "b"), at(2, "c")),
			run(protocol.LevelTopic, h, 3, numbered(0, 3, "d")), run(protocol.LevelTopic, h, 4, at(1, "b"), at(2, "c")), run(protocol.LevelTopic, h, 5, at(2, "c"), at(4, "e"))))
		for _, want := range []string{"[0+1]", "[#2+2]", "[1+1]", "[#2+2*]", "[#3+1*][#5+1]"} {
			require.Equal(t, want, p.answer(h))
		}
		var list protocol.ScheduleListReply
		require.NoError(t, list.Decode(p.must(p.call(protocol.OpScheduleList, 0, 0, "t", &protocol.ScheduleList{}))))
		require.EqualValues(t, 3, list.Waiting)
	})
}

func TestProducerGetsEveryPartOfARunAnsweredWhenTheDiskFails(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var failing atomic.Bool
		b := faulty(t, func(op vfs.Op) error {
			if failing.Load() && op.Kind == vfs.OpSync && strings.HasSuffix(op.Name, ".wal") {
				return syscall.EIO
			}
			return nil
		})
		p := connect(t, b)
		h := p.open("t", 0).Handle
		p.write(run(protocol.LevelTopic, h, 1, numbered(0, 0, "a")))
		require.Equal(t, "[0+1]", p.answer(h))
		failing.Store(true)
		p.write(slices.Concat(run(protocol.LevelTopic, h, 2, numbered(0, 0, "a"), numbered(0, 1, "b")), run(protocol.LevelTopic, h, 3, numbered(0, 2, "c"))))
		require.Equal(t, "STORAGE_FAILED of 2STORAGE_FAILED of 2", p.answer(h))
		require.Equal(t, "STORAGE_FAILED of 3", p.answer(h))
	})
}

func TestProducerIngestAllocatesNothingPerFrame(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		skipRaced(t)
		b := brokertest.Start(t)
		p := connect(t, b)
		p.create("t", floor(protocol.LevelWritten))
		h := p.open("t", 0).Handle
		const calls, runs = warmUps + measured + 1, 10
		all := make([][]byte, calls)
		for i := range all {
			for j := range runs {
				first := uint32(3 * (i*runs + j))
				all[i] = append(all[i], run(protocol.LevelTopic, h, 0, numbered(0, first, "a", "b"), numbered(0, first+2, "c"))...)
			}
		}
		acks := make([]byte, runs*protocol.HeaderSize)
		require.Zero(t, allocations(b, func() {
			if _, err := p.nc.Write(all[0]); err != nil {
				t.Fatal(err)
			}
			all = all[1:]
			readExactly(t, p.nc, acks)
		}))
		require.Equal(t, protocol.OK, protocol.HeaderOf(acks).AckStatus())
		require.Zero(t, protocol.HeaderOf(acks).AckFlags())
	})
}
