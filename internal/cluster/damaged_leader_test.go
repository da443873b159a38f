package cluster_test

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/protocol"
)

const markedValue = "the marked message"

// damageMarked changes a byte of markedValue in a node's replica of orders.
func damageMarked(t *testing.T, c *clustertest.Cluster, n *clustertest.Node) {
	c.Settle()
	testenv.Sleep(3 * time.Second) // until the frames have left the write buffers
	f, err := n.Disk.OpenWrite(filesEnding(n.Disk, replicaDir(c, "orders"), ".wal")[0])
	require.NoError(t, err)
	b := make([]byte, 64<<10)
	size, _ := f.ReadAt(b, 0) // the file may be shorter
	at := bytes.Index(b[:size], []byte(markedValue))
	require.Positive(t, at)
	_, err = f.WriteAt([]byte("X"), int64(at))
	require.NoError(t, errors.Join(err, f.Sync(), f.Close()))
}

func TestDamagedLeaderLeavesJobsPending(t *testing.T) {
	for name, prefetch := range map[string]int{"slices": 2, "whole frames": 100} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				create(t, c.Client(), "orders", 1)
				c.Settle()
				c.Transfer("orders", 0, c.Nodes[0])
				p, err := c.Client().NewProducer(client.Linger(time.Second))
				require.NoError(t, err)
				var want, done []string
				for _, number := range numbers(0, 20) {
					value := markedValue + strings.Repeat(" ", 1000) + number
					want = append(want, value)
					require.NoError(t, p.Async(client.Message{Topic: "orders", Value: []byte(value)}, nil))
				}
				require.NoError(t, p.Close(t.Context()))
				damageMarked(t, c, c.Nodes[0])
				q, err := c.Client().Queue("orders", "workers", client.MaxAttempts(1), client.Prefetch(prefetch))
				require.NoError(t, err)
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				defer cancel()
				err = q.Work(ctx, 1, func(_ context.Context, d *client.Delivery) error {
					done = append(done, string(d.Value))
					return nil
				})
				require.Equal(t, len(want), len(done), err)
				require.ElementsMatch(t, want, done)
				awaitRebuilds(t, c, c.Nodes[0], 1)
			})
		})
	}
}

func TestDamagedLeaderKeepsDelayedMessages(t *testing.T) {
	for name, victim := range map[string]int{"when due": 0, "at a takeover": 1} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				storeOrders(t, c)
				sendMessage(t, c.Client(), client.Message{Topic: "orders", Value: []byte(markedValue), Delay: 10 * time.Second})
				damageMarked(t, c, c.Nodes[victim])
				if victim != 0 { // the victim gets the longer log, and so wins the election
					c.Nodes[2].Kill()
					sendMessage(t, c.Client(), client.Message{Topic: "orders", Delay: time.Hour})
					c.Nodes[0].Kill()
					c.Nodes[2].Start()
				}
				testenv.Sleep(20 * time.Second)
				require.Equal(t, append(numbers(0, 10), markedValue), read(t, c.Nodes[2].Client(), "orders"))
			})
		})
	}
}

func TestDamagedLeaderWritesNoEmptyDeadLetter(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		sendMessage(t, c.Client(), client.Message{Topic: "orders", Value: []byte(markedValue)})
		q, err := c.Client().Queue("orders", "workers", client.DeadLetters("letters"))
		require.NoError(t, err)
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			damageMarked(t, c, c.Leader("orders", 0))
			require.NoError(t, d.Dead(t.Context(), "rejected"))
			break
		}
		testenv.Sleep(5 * time.Second)
		require.Equal(t, []string{markedValue}, read(t, c.Client(), "letters"))
	})
}

func TestDamagedOnlyReplicaGivesUpTheJob(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1, setting(protocol.SettingReplicas, 1))
		sendMessage(t, c.Client(), client.Message{Topic: "orders", Value: []byte(markedValue)})
		publish(t, c.Client(), "orders", 0, 3)
		damageMarked(t, c, c.Leader("orders", 0))
		compareReplicas(t, c.Client(), "orders")
		done, err := workOrders(t, c.Client(), 5*time.Second)
		require.ElementsMatch(t, numbers(0, 3), done, err)
	})
}
