package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// setFree sets the free bytes of the nodes' disks, and waits until the nodes have noticed.
func setFree(free uint64, nodes ...*clustertest.Node) {
	for _, n := range nodes {
		n.Disk.SetSpace(free, 1<<40)
	}
	testenv.Sleep(5 * time.Second)
}

// Replicas have the same size, so the disks of a cluster tend to fill together.
func TestTopicsCanBeAlteredAndDeletedOnFullDisks(t *testing.T) {
	onCluster(t, nil, func(s *site) {
		s.send(client.Message{Value: []byte("a")})
		setFree(1<<20, s.Nodes...)
		_, err := s.cl.AlterTopic(s.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 60_000}})
		require.NoError(s, err)
		_, err = s.cl.CreateTopic(s.Context(), "more", nil, false)
		require.ErrorIs(s, err, protocol.NoSpace)
		require.NoError(s, s.cl.DeleteTopic(s.Context(), "t"))
		for _, n := range s.Nodes {
			s.Await("the deletion", func() bool { return n.Member.Topic("t") == nil })
		}
	})
}

func TestATrimFreesSpaceOnFullFollowers(t *testing.T) {
	for name, behind := range map[string]int{"in sync": 0, "behind": 3, "behind the leader's first segment": 30} {
		t.Run(name, func(t *testing.T) {
			onCluster(t, []client.TopicOption{client.TopicSegmentBytes(64 << 10)}, func(s *site) {
				s.queue()
				for i := range 44 {
					s.send(client.Message{Value: padded(i)})
				}
				s.Settle()
				full := s.Others(s.Leader("t", 0))[0]
				before := s.segments(full)
				setFree(1<<20, full)
				for i := range behind {
					s.send(client.Message{Value: padded(44 + i)})
				}
				_, err := s.cl.TrimTopic(s.Context(), "t", 0, protocol.At(uint64(33+behind)), false)
				require.NoError(s, err)
				kept, counts := s.values("t"), s.counts()
				s.Await("the follower to remove segments", func() bool { return s.segments(full) <= before/2 })

				setFree(1<<39, full)
				s.Settle()
				s.Transfer("t", 0, full)
				require.Equal(s, kept, s.values("t"))
				require.Equal(s, counts, s.counts())
			})
		})
	}
}
