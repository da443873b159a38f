package cluster_test

import (
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestTheLeaderIndexAgreesWithTheLeaderOfEachPartition(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		n, cl := c.Nodes[0], c.Nodes[0].Client()
		index := n.Member.Forwarding()
		check := func(leaders, leaderless int) {
			t.Helper()
			testenv.Sleep(5 * time.Second)
			var nodes []uint64
			var without []forward.Partition
			for _, topic := range n.Broker.Topics() {
				ref := forward.Topic{Name: topic.Name(), ID: topic.ID(), Partitions: uint32(len(topic.Partitions()))}
				for number := range ref.Partitions {
					if node := index.Leader(ref.ID, number); node == 0 {
						without = append(without, forward.Partition{Topic: ref, Number: number})
					} else if !slices.Contains(nodes, node) {
						nodes = append(nodes, node)
					}
				}
			}
			require.ElementsMatch(t, nodes, index.Leaders())
			require.ElementsMatch(t, without, index.Leaderless(math.MaxInt))
			require.Len(t, index.Leaders(), leaders)
			require.Len(t, index.Leaderless(math.MaxInt), leaderless)
		}
		check(0, 0)
		create(t, cl, "single", 3, setting(protocol.SettingReplicas, 1))
		create(t, cl, "triple", 1)
		_, err := cl.AlterTopic(t.Context(), "triple", protocol.TopicSettings{setting(protocol.SettingPartitions, 3)})
		require.NoError(t, err)
		check(3, 0)
		c.Nodes[1].Kill()
		check(2, 1)
		c.Nodes[1].Start()
		check(3, 0)
		c.Nodes[2].Kill()
		check(2, 1)
		require.NoError(t, cl.DeleteTopic(t.Context(), "single"))
		require.NoError(t, cl.DeleteTopic(t.Context(), "triple"))
		check(0, 0)
	})
}

// storeMiB publishes so many MiB to the first partition of a topic.
func storeMiB(t *testing.T, cl *client.Client, topic string, size int) {
	t.Helper()
	p, err := cl.NewProducer()
	require.NoError(t, err)
	for i := range size * 16 {
		_, err := p.Send(t.Context(), client.Message{Topic: topic, Key: fmt.Append(nil, i), Value: make([]byte, 64<<10)})
		require.NoError(t, err)
	}
	require.NoError(t, p.Close(t.Context()))
}

func TestANodeThatRestartsMoreOftenThanAPassTakesFindsAllDamage(t *testing.T) {
	slowScrub := clustertest.Options{Cluster: func(_ *clustertest.Node, o *cluster.Options) {
		o.ScrubInterval, o.ScrubRate = 24*time.Hour, 256<<10
	}}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl := c.Client()
		create(t, cl, "t", 1, setting(protocol.SettingSegmentBytes, 1<<20))
		storeMiB(t, cl, "t", 10) // a pass takes 40 s
		c.Settle()
		n := c.Others(c.Leader("t", 0))[0]
		n.Stop()
		segments := filesEnding(n.Disk, replicaDir(c, "t"), ".wal")
		slices.Sort(segments)
		flip(t, n.Disk, segments[len(segments)-3])
		live := func() (rebuilds uint64) {
			n.Start()
			defer n.Kill()
			testenv.Sleep(20 * time.Second)
			require.Less(t, statOf(n, "cluster_scrubbed_bytes"), uint64(7<<20))
			return statOf(n, "cluster_rebuilds")
		}
		require.Zero(t, live(), "the damage is too far into the log")
		require.EqualValues(t, 1, live()+live())
	}, slowScrub)
}

func TestTheScrubBeginsAgainIfItsPositionIsDamaged(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		n := c.Nodes[0]
		create(t, c.Client(), "t", 1)
		storeMiB(t, c.Client(), "t", 1)
		testenv.Sleep(20 * time.Second)
		n.Stop()
		f, err := n.Disk.Create("SCRUB") // fails if a short pass has written one
		require.NoError(t, err)
		require.NoError(t, f.Close())
		n.Start()
		testenv.Sleep(6 * time.Second)
		require.EqualValues(t, 1, statOf(n, "cluster_scrub_passes"))
		require.Greater(t, statOf(n, "cluster_scrubbed_bytes"), uint64(1<<20))
	}, scrubbing)
}

// replacement is a cluster with 12 MiB in one partition, whose third node has just been given an empty disk.
type replacement struct {
	*clustertest.Cluster
	adaptive bool
	congest  atomic.Bool // each write to a connection takes 50 ms
}

const replacementRate = 256 << 10

func (r *replacement) run(t *testing.T, compacted bool, test func(t *testing.T, n *clustertest.Node)) {
	options := clustertest.Options{
		Cluster: func(_ *clustertest.Node, o *cluster.Options) {
			o.CopyRate, o.AdaptiveCopy = replacementRate, r.adaptive
		},
		Latency: func() time.Duration {
			if r.congest.Load() {
				return 50 * time.Millisecond
			}
			return 0
		},
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		r.Cluster = c
		cl, settings := c.Nodes[0].Client(), []protocol.Setting{setting(protocol.SettingSegmentBytes, 4<<20)}
		if compacted { // its segments are copied as files
			settings = append(settings, setting(protocol.SettingCleanup, uint64(protocol.CleanupCompact)))
		}
		create(t, cl, "t", 1, settings...)
		if compacted {
			storeMiB(t, cl, "t", 1) // replaced by the next messages
		}
		storeMiB(t, cl, "t", 12)
		if compacted {
			started, err := cl.CompactTopic(t.Context(), "t", 0)
			require.NoError(t, err)
			_, err = cl.AwaitCompaction(t.Context(), "t", started, nil)
			require.NoError(t, err)
		}
		c.Settle()
		n := c.Nodes[2]
		n.Kill()
		testenv.Sleep(3 * time.Second)
		n.Disk = vfs.NewMem()
		n.Start()
		test(t, n)
	}, options)
}

// progress returns what the first node says of the one that copies.
func (r *replacement) progress() *adminwire.CopyProgress {
	for _, n := range r.Nodes[0].Status("").Nodes {
		if p := adminwire.CopyProgressOf(&n); p != nil {
			return p
		}
	}
	return nil
}

func eachKindOfCopy(t *testing.T, test func(t *testing.T, compacted bool)) {
	for _, kind := range []string{"frames", "files"} {
		t.Run(kind, func(t *testing.T) { test(t, kind == "files") })
	}
}

func TestAReplacementShowsItsProgressAndKeepsAFixedRate(t *testing.T) {
	eachKindOfCopy(t, func(t *testing.T, compacted bool) {
		var r replacement
		r.run(t, compacted, func(t *testing.T, n *clustertest.Node) {
			testenv.Sleep(21 * time.Second)
			p := r.progress()
			require.NotNil(t, p)
			require.InDelta(t, 12<<20, p.BytesTotal, 1<<20)
			require.InDelta(t, 12<<20-20*replacementRate, p.BytesLeft, 1<<20)
			require.InEpsilon(t, replacementRate, p.BytesPerSecond, 0.3)
			require.InEpsilon(t, 28, p.SecondsLeft, 0.3)
			require.InDelta(t, p.BytesLeft, statOf(n, "cluster_copy_bytes_left"), 3<<20)
			require.InEpsilon(t, p.SecondsLeft, statOf(n, "cluster_copy_seconds_left"), 0.5)
			require.EqualValues(t, replacementRate, statOf(n, "cluster_copy_limit"))

			r.Settle()
			testenv.Sleep(10 * time.Second)
			require.Nil(t, r.progress())
			require.Zero(t, statOf(n, "cluster_copy_bytes_left"))
			require.Equal(t, compacted, statOf(n, "cluster_snapshots") > 0)
		})
	})
}

func TestAReplacementSpeedsUpUntilItsPiecesAreDelayed(t *testing.T) {
	eachKindOfCopy(t, func(t *testing.T, compacted bool) {
		r := replacement{adaptive: true}
		r.run(t, compacted, func(t *testing.T, n *clustertest.Node) {
			r.Await("a higher rate", func() bool { return statOf(n, "cluster_copy_limit") > replacementRate*14/10 })
			r.congest.Store(true)
			r.Await("the least rate", func() bool { return statOf(n, "cluster_copy_limit") == replacementRate })
			require.NotNil(t, r.progress(), "the rate fell before the end of the copy")
			r.congest.Store(false)
			r.Settle()
		})
	})
}
