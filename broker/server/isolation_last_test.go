package server_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	core "github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/internal/broker/service"
	"github.com/millrace-mq/millrace/internal/message/binding"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
)

func TestLastCountsTheMessagesThatAReaderGets(t *testing.T) {
	onEachTxnSite(t, func(s *txnSite) {
		check := func() {
			all := s.read()
			for n := 1; n <= len(all)+1; n++ {
				require.Equal(s, all[max(0, len(all)-n):], s.read(client.From(protocol.Last(uint64(n)))), "the last %d", n)
			}
			require.Empty(s, s.read(client.From(protocol.Last(0))))
			stored := s.stored(txn.SubscribeUncommitted)
			for n := 1; n < len(stored); n++ {
				offset := s.offsets(txn.OffsetsUncommitted, protocol.Last(uint64(n))).Offset
				require.Regexp(s, fmt.Sprintf("^%d:", offset), stored[len(stored)-n])
			}
		}
		random := rand.New(rand.NewPCG(1, 2))
		for round := range 3 {
			s.publish(string(rune('A' + round))) // compaction leaves it before a long gap
			for range 12 {
				values := make([]string, 1+random.IntN(5))
				for i := range values {
					values[i] = string(rune('a' + random.IntN(8)))
				}
				if random.IntN(3) == 0 {
					s.aborted(values...)
				} else {
					s.publish(values...)
				}
			}
			check()
			require.NoError(s, s.part().CompactSoon())
			s.maintain()
			require.LessOrEqual(s, len(s.read()), 8+round+1, "one for each key")
			check()
		}
		s.aborted("aborted last")
		s.begin(bob)
		s.write(bob, "open")
		check()
	}, client.TopicCleanup(protocol.CleanupCompact))
}

func TestLastCountsMessagesForQueuesAndTrims(t *testing.T) {
	onTxnSite(t, 1, func(s *txnSite) {
		for _, value := range []string{"a", "b", "c"} { // a segment for each
			s.publish(value)
			s.aborted("x", "y")
			require.NoError(s, s.part().Log().Seal())
		}
		testenv.Sleep(time.Second)
		start, err := s.part().StartFrom(protocol.Last(2), uint64(time.Now().UnixNano()))
		require.NoError(s, err)
		require.EqualValues(s, 3, start)

		shown := binding.End{Known: true, Offset: s.part().Visible().Offset}
		s.publish("d", "e") // after the confirmation was shown
		_, err = core.TrimWithin(s.part(), protocol.Last(2), shown, false)
		require.NoError(s, err)
		require.Equal(s, []string{"3:b", "6:c", "9:d", "10:e"}, s.read())
	})
}

func TestLastIsNotCountedAfterItsRequestHasEnded(t *testing.T) {
	onTxnSite(t, 1, func(s *txnSite) {
		session := (&service.Service{Broker: s.leader().Broker}).Session(nil)
		ask := protocol.Offsets{Items: []protocol.OffsetsItem{{Position: protocol.Last(1)}}}
		ctx, cancel := context.WithCancel(s.Context())
		cancel()
		_, err := session.Execute(ctx, service.Request{Opcode: protocol.OpOffsets, Key: []byte("t"), Args: ask.AppendTo(nil)})
		require.ErrorIs(s, err, protocol.ShuttingDown)
	})
}
