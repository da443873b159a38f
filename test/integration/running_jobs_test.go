package integration

import (
	"bytes"
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestACancelledJobKeepsItsKeyAcrossARecovery(t *testing.T) {
	withReplays(t, func(s *chunkSite, interrupt func()) {
		q := s.queue(client.Ordered(), client.Visibility(time.Hour))
		first := s.send(stepWithKey("first", "k")).Job()
		s.send(stepWithKey("second", "k"))
		release := make(chan struct{})
		started := startWorkers(s.T, q, 2, func(_ context.Context, d *client.Delivery) error {
			if string(d.Value) == "first" {
				<-release
			}
			return nil
		})
		free := sync.OnceFunc(func() { close(release) })
		defer free()
		testenv.Sleep(time.Second)
		_, err := q.Cancel(s.Context(), first)
		require.NoError(s, err)
		interrupt()
		testenv.Sleep(4 * time.Second)
		require.EqualValues(s, 1, started.Load(), "the handler of the cancelled job is still running")
		free()
		testenv.Sleep(10 * time.Second)
		require.EqualValues(s, 2, started.Load())
	})
}

func TestAnOutdatedJobIsNotRetriedAfterARecovery(t *testing.T) {
	withReplays(t, func(s *chunkSite, interrupt func()) {
		q := s.queue(client.Latest())
		release := make(chan struct{})
		started := startWorkers(s.T, q, 2, func(_ context.Context, d *client.Delivery) error {
			if string(d.Value) == "v1" {
				<-release
				return errors.New("failed")
			}
			return nil
		})
		for _, value := range []string{"v1", "v2"} {
			s.send(stepWithKey(value, "k"))
			testenv.Sleep(time.Second)
		}
		interrupt()
		close(release)
		testenv.Sleep(time.Minute)
		require.EqualValues(s, 2, started.Load())
		require.Equal(s, protocol.StateExpired, s.statusAt(q, 0).State)
	})
}

func TestARedriveUnderLatestIsRefusedOnceNewerJobsMayBeRemoved(t *testing.T) {
	onFlowSite(t, 1, client.Latest(), func(s flowSite) {
		s.enqueue("a", version("v1"))
		s.take("a", "v1", dying)
		s.enqueue("a", version("v2"))
		s.take("a", "v2", succeeding)
		_, err := s.cl.TrimTopic(s.Context(), "a", 0, protocol.End, false)
		require.NoError(s, err)
		s.redriveAll()
		require.Empty(s, s.drain("a"))
		require.EqualValues(s, 1, s.waitingLetters())

		isRefused := func(letter *client.Record) bool {
			return bytes.Contains(letter.Headers, []byte(queue.ReasonMayBeOutdated))
		}
		_, err = s.cl.Redrive(s.Context(), "dead", client.RedriveOptions{Into: "a", Filter: isRefused})
		require.NoError(s, err)
		require.Equal(s, []string{"v1"}, s.drain("a"), "the reason names this way")
	})
}

func TestARedriveUnderLatestIsRefusedIfARemovedQueueHadANewerJob(t *testing.T) {
	onFlowSite(t, 1, client.Latest(), func(s flowSite) {
		s.enqueue("a", version("v1"))
		s.take("a", "v1", dying)
		s.enqueue("a", version("v2"))
		s.take("a", "v2", succeeding)
		testenv.Sleep(time.Second)
		require.NoError(s, s.cl.DeleteSubscription(s.Context(), "a", "q"))
		s.addQueue("q", client.Latest())
		s.redriveAll()
		require.Empty(s, s.drain("q"))
		require.EqualValues(s, 1, s.waitingLetters())
	})
}

func TestARedriveUnderLatestIsRefusedIfItsKeyHasMoved(t *testing.T) {
	keyIn := func(partition uint32) string {
		for key := "k"; ; key += "k" {
			if protocol.KeyHashMurmur2.Partition([]byte(key), 2) == partition {
				return key
			}
		}
	}
	onFlowSite(t, 1, client.Latest(), func(s flowSite) {
		for partition, value := range []string{"stays", "moves"} {
			s.enqueue("a", stepWithKey(value, keyIn(uint32(partition))))
			s.take("a", value, dying)
		}
		testenv.Sleep(10 * time.Second)
		settings, err := client.TopicSettings(client.TopicPartitions(2))
		require.NoError(s, err)
		_, err = s.cl.AlterTopic(s.Context(), "a", settings)
		require.NoError(s, err)
		s.redriveAll()
		require.Equal(s, []string{"stays"}, s.drain("a"))
		require.EqualValues(s, 1, s.waitingLetters())
	})
}

func TestARedriveUnderLatestIsRefusedIfAnotherHashHasMovedItsKey(t *testing.T) {
	// keyIn returns a key that murmur2 sends to partition 0, and crc32 to the given one.
	keyIn := func(partition uint32) string {
		for n := 0; ; n++ {
			key := []byte(strconv.Itoa(n))
			if protocol.KeyHashMurmur2.Partition(key, 2) == 0 && protocol.KeyHashCRC32.Partition(key, 2) == partition {
				return string(key)
			}
		}
	}
	for _, nodes := range []int{1, 3} {
		onFlowSite(t, nodes, client.Latest(), func(s flowSite) {
			settings := protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}}
			_, err := s.cl.AlterTopic(s.Context(), "a", settings)
			require.NoError(s, err)
			testenv.Sleep(10 * time.Second)
			for partition, value := range []string{"stays", "moves"} {
				s.enqueue("a", stepWithKey(value, keyIn(uint32(partition))))
				s.take("a", value, dying)
			}
			testenv.Sleep(10 * time.Second)
			settings = protocol.TopicSettings{{ID: protocol.SettingKeyHash, Value: uint64(protocol.KeyHashCRC32)}}
			_, err = s.cl.AlterTopic(s.Context(), "a", settings)
			require.NoError(s, err)
			s.redriveAll()
			require.Equal(s, []string{"stays"}, s.drain("a"))
			require.EqualValues(s, 1, s.waitingLetters())
		})
	}
}
