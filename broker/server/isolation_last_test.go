package server_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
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
			s.publish(string(rune('A' + round)))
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
		}
		s.aborted("aborted last")
		s.begin(bob)
		s.write(bob, "open")
		check()
	})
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

		shown := binding.End{Known: true, Offset: s.part().PartLog().Visible().Offset}
		s.publish("d", "e") // after the confirmation was shown
		_, err = s.part().Retention().Trim(protocol.Last(2), shown, retention.Erase)
		require.NoError(s, err)
		require.Equal(s, []string{"3:b", "6:c", "9:d", "10:e"}, s.read())
	})
}

func TestLastCountsTheGapsOfCompaction(t *testing.T) {
	onEachTxnSite(t, func(s *txnSite) {
		s.publish("a", "b", "b", "b", "c")
		require.NoError(s, s.part().Compaction().Soon())
		s.maintain()
		s.aborted("x", "y")
		require.Equal(s, []string{"0:a", "3:b", "4:c"}, s.read())
		require.EqualValues(s, 2, s.offsets(0, protocol.Last(3)).Offset)
		require.Equal(s, []string{"3:b", "4:c"}, s.read(client.From(protocol.Last(3))))

		messages, err := s.part().Reader().CountMessages()
		require.NoError(s, err)
		require.EqualValues(s, 3, messages)
	}, client.TopicCleanup(protocol.CleanupCompact))
}
