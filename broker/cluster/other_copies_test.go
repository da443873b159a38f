package cluster_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/partition/letters"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const otherValue = "another message"

func TestTakeoverSkipsOnlyAFrameThatNoReplicaHas(t *testing.T) {
	for name, value := range map[string]string{"the same frame": markedValue, "different frames": otherValue} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				storeOrders(t, c)
				for _, v := range []string{markedValue, otherValue} {
					sendMessage(t, c.Client(), client.Message{Topic: "orders", Value: []byte(v), Delay: time.Hour})
				}
				damageValue(t, c, c.Nodes[0], value)
				damageMarked(t, c, c.Nodes[1])
				damageMarked(t, c, c.Nodes[2])
				c.Nodes[0].Kill()
				c.Nodes[0].Start()
				testenv.Sleep(30 * time.Second)
				served := false
				for _, n := range c.Nodes {
					topic, err := n.Broker.Topic("orders")
					require.NoError(t, err)
					_, err = topic.Partition(0)
					served = served || err == nil
				}
				require.Equal(t, value == markedValue, served)
				awaitProblem(c, c.Nodes[1], "millrace cluster recover")
				if !served {
					for _, n := range c.Nodes {
						n.Stop()
					}
					_, err := cluster.Recover(t.Context(), recovery(c, c.Nodes[1], c.Nodes[0], c.Nodes[2]))
					require.NoError(t, err)
					c.Nodes[1].Start()
				}
				require.EqualValues(t, 10, sendMessage(t, c.Nodes[1].Client(), client.Message{Topic: "orders"}).Offset)
			})
		})
	}
}

func TestDeadLetterKeepsItsValueWhileTheOtherCopiesCannotBeRead(t *testing.T) {
	var bad badSectors
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1, setting(protocol.SettingSegmentBytes, 64<<10))
		c.Settle()
		c.Transfer("orders", 0, c.Nodes[0])
		sendMessage(t, c.Client(), client.Message{Topic: "orders", Value: []byte(markedValue)})
		fillSegments(t, c.Client(), "orders", "ab")
		q, err := c.Client().Queue("orders", "workers", client.DeadLetters("letters"), client.Prefetch(1))
		require.NoError(t, err)
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			bad[1].Store(true)
			bad[2].Store(true)
			compareReplicas(t, c.Client(), "orders")
			damageMarked(t, c, c.Nodes[0])
			require.NoError(t, d.Dead(t.Context(), "rejected"))
			break
		}
		testenv.Sleep(5 * time.Second)
		bad[1].Store(false)
		bad[2].Store(false)
		testenv.Sleep(30 * time.Second)
		require.Equal(t, []string{markedValue}, read(t, c.Client(), "letters"))
	}, clustertest.Options{Fault: func(n *clustertest.Node, op vfs.Op) error {
		if strings.Contains(op.Name, "letters") {
			return nil
		}
		return bad.fault(n, op)
	}})
}

func TestReplicaIsKeptIfTheOthersHaveDamageThatNothingHasRead(t *testing.T) {
	var bad badSectors
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		storeOrders(t, c)
		sendMessage(t, c.Client(), client.Message{Topic: "orders", Value: []byte(markedValue)})
		damageMarked(t, c, c.Nodes[0])
		damageMarked(t, c, c.Nodes[1])
		bad[2].Store(true)
		c.Nodes[2].Kill()
		c.Nodes[2].Start()
		testenv.Sleep(40 * time.Second)
		require.True(t, bad[2].Load(), "the only intact copy was set aside")
		require.Contains(t, problemsOf(c.Nodes[2]), "cannot be rebuilt now")
	}, clustertest.Options{Fault: bad.fault})
}

// A letter that the search does not find is written again.
func TestSearchForLettersDoesNotSkipATruncatedFile(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		storeOrders(t, c)
		testenv.Sleep(3 * time.Second) // until the frames have left the write buffers
		leader := c.Nodes[0]
		topic, err := leader.Broker.Topic("orders")
		require.NoError(t, err)
		p, err := topic.Partition(0)
		require.NoError(t, err)
		f, err := leader.Disk.OpenWrite(filesEnding(leader.Disk, replicaDir(c, "orders"), ".wal")[0])
		require.NoError(t, err)
		require.NoError(t, f.Truncate(10))
		require.NoError(t, f.Close())

		_, err = p.LetterReceiver().Find(t.Context(), &letters.LetterQuery{Offsets: []uint64{0}})
		require.ErrorContains(t, err, "file ends")
	})
}
