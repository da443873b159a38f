package server_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func (s *txnSite) setArchive(value uint64) {
	_, err := s.client.AlterTopic(s.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingArchive, Value: value}})
	require.NoError(s, err)
	testenv.Sleep(time.Second)
}

// A follower misses the compactions that make the leader forget its aborted ranges, and then archives its own segments.
func TestIsolationArchiveOfALateReplicaHidesForgottenAborts(t *testing.T) {
	for name, grace := range map[string]time.Duration{"with markers": time.Hour, "without the last markers": time.Second} {
		t.Run(name, func(t *testing.T) {
			onTxnSite(t, 3, func(s *txnSite) {
				first, second := txn.Producer{ID: txnstate.NewProducerID(1)}, txn.Producer{ID: txnstate.NewProducerID(2)}
				var want []string
				for i := range 3 { // more frames than one search covers
					s.begin(first)
					s.begin(second)
					for range 45 {
						s.write(first, "x aborted")
						s.write(second, "replaced")
						want = append(want, fmt.Sprint(2*len(want)+1, ":replaced"))
					}
					s.abort(first)
					s.commit(second)
					if i == 0 {
						first, second = second, first
					}
				}
				s.begin(first)
				s.begin(second)
				s.write(second, "committed in the next segment")
				s.write(first, "x aborted in the next segment")
				require.NoError(s, s.part().Log().Seal())
				s.publish("plain")
				want = append(want, "270:committed in the next segment", "272:plain")
				late := s.cluster.Others(s.leader())[0]
				s.blocksCopies.Store(late, true)
				s.abort(first)
				s.commit(second)
				s.begin(first)
				for range 4 {
					require.NoError(s, s.part().Compaction().Soon())
					s.maintain()
					s.commit(first) // which must not count for its aborted messages
					s.begin(first)
				}
				s.commit(first)

				// It archives only the first segment, so the last outcomes are in a compacted one.
				s.setArchive(1)
				s.allowsOneCopy.Store(true)
				testenv.Sleep(time.Minute)
				s.setArchive(0)
				s.blocksCopies.Delete(late)
				testenv.Sleep(time.Minute)
				s.setArchive(1)
				other := s.cluster.Others(late)[0]
				other.Kill()
				other.Start() // it copies that archive
				testenv.Sleep(10 * time.Second)
				for _, n := range []*clustertest.Node{late, other} {
					s.cluster.Transfer("t", 0, n)
					s.reconnect()
					require.Contains(s, strings.Join(s.stored(protocol.SubscribeHistory|txn.SubscribeUncommitted), ","), "aborted in the next")
					require.Equal(s, want, s.stored(protocol.SubscribeHistory))
				}
			}, client.TopicCleanup(protocol.CleanupCompact), client.TopicDeleteRetention(grace))
		})
	}
}

func TestIsolationArchiveServesCompactedTransactionsWithoutTheirMarkers(t *testing.T) {
	onTxnSite(t, 1, func(s *txnSite) {
		compact := func() {
			for range 3 {
				require.NoError(s, s.part().Compaction().Soon())
				s.maintain()
			}
		}
		p := txn.Producer{ID: txnstate.NewProducerID(1)}
		s.begin(p)
		s.write(p, "a1")
		s.commit(p)
		s.aborted("x")
		compact()
		s.setArchive(1)
		s.publish("a2")
		compact()
		require.Equal(s, []string{"2:a2"}, s.read())
		require.Equal(s, []string{"0:a1", "2:a2"}, s.stored(protocol.SubscribeHistory))
	}, client.TopicCleanup(protocol.CleanupCompact), client.TopicDeleteRetention(time.Second))
}
