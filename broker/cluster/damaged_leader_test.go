package cluster_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const markedValue = "the marked message"

// damageMarked changes a byte of markedValue in a node's replica of orders.
func damageMarked(t *testing.T, c *clustertest.Cluster, n *clustertest.Node) {
	damageValue(t, c, n, markedValue)
}

func damageValue(t *testing.T, c *clustertest.Cluster, n *clustertest.Node, value string) {
	c.Settle()
	testenv.Sleep(3 * time.Second) // until the frames have left the write buffers
	f, err := n.Disk.OpenWrite(filesEnding(n.Disk, replicaDir(c, "orders"), ".wal")[0])
	require.NoError(t, err)
	b := make([]byte, 64<<10)
	size, _ := f.ReadAt(b, 0) // the file may be shorter
	at := bytes.Index(b[:size], []byte(value))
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

func TestDamagedReplicasWaitForAVoterThatIsDown(t *testing.T) {
	for name, voter := range map[string]struct {
		down time.Duration
		lost bool
	}{
		"it returns": {down: 6 * time.Minute},
		"it is lost": {down: 30 * time.Second, lost: true},
	} {
		t.Run(name, func(t *testing.T) {
			if testing.Short() && !voter.lost {
				t.Skip("minutes of elections")
			}
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				storeOrders(t, c)
				sendMessage(t, c.Client(), client.Message{Topic: "orders", Value: []byte(markedValue), Delay: 20 * time.Second})
				damageMarked(t, c, c.Nodes[1])
				damageMarked(t, c, c.Nodes[2])
				c.Nodes[0].Kill()
				testenv.Sleep(voter.down)
				require.Contains(t, problemsOf(c.Nodes[1]), "the only sound copy of orders/0")
				require.Contains(t, problemsOf(c.Nodes[1]), "millrace cluster recover")
				for _, n := range c.Nodes[1:] {
					topic, err := n.Broker.Topic("orders")
					require.NoError(t, err)
					_, err = topic.Partition(0)
					require.Error(t, err, "a damaged replica serves")
				}
				messages := 10
				if voter.lost {
					c.Nodes[1].Stop()
					c.Nodes[2].Stop()
					_, err := cluster.Recover(t.Context(), recovery(c, c.Nodes[1], c.Nodes[2]))
					require.NoError(t, err)
					c.Nodes[1].Start()
				} else {
					c.Nodes[0].Start()
					messages++
				}
				testenv.Sleep(30 * time.Second)
				require.EqualValues(t, messages, sendMessage(t, c.Nodes[1].Client(), client.Message{Topic: "orders"}).Offset)
				require.NotContains(t, problemsOf(c.Nodes[1]), "the only sound copy")
			})
		})
	}
}

// remedyLog collects the log lines that name a command.
type remedyLog struct {
	mu    sync.Mutex
	lines []byte
}

func (l *remedyLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if bytes.Contains(line, []byte("run millrace")) {
		l.lines = append(l.lines, line...)
	}
	return len(line), nil
}

func (l *remedyLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.lines)
}

func damageEverywhere(t *testing.T, c *clustertest.Cluster) {
	for _, n := range c.Nodes {
		damageMarked(t, c, n)
	}
}

func TestJobDamagedOnEveryReplicaCanBePurged(t *testing.T) {
	var log remedyLog
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1)
		sendMessage(t, c.Client(), client.Message{Topic: "orders", Value: []byte(markedValue)})
		publish(t, c.Client(), "orders", 0, 3)
		damageEverywhere(t, c)
		var worker sync.WaitGroup
		defer worker.Wait()
		var done []string
		var ended error
		cl := c.Client()
		worker.Go(func() { done, ended = workOrders(t, cl, 30*time.Second) })
		testenv.Sleep(10 * time.Second)
		awaitProblem(c, c.Nodes[0], "millrace jobs purge")
		require.Contains(t, log.String(), "millrace jobs purge workers orders/0@0\"")
		require.Less(t, partitionOn(t, c.Leader("orders", 0)).PartLog().Visible().Index, uint64(100), "records of the worker's retries")
		var report jobwire.Report
		require.NoError(t, raw.Of(c.Client()).Ask(t.Context(), protocol.OpMessagePurge, "orders", &jobwire.Selection{Name: "workers", Offsets: []uint64{0}}, &report))
		require.True(t, report.Items[0].Done, report)
		worker.Wait()
		require.ElementsMatch(t, numbers(0, 3), done, ended)
	}, clustertest.Options{Log: &log})
}

func TestDelayedMessageDamagedOnEveryReplicaCanBeCancelled(t *testing.T) {
	var log remedyLog
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1)
		ack := sendMessage(t, c.Client(), client.Message{Topic: "orders", Value: []byte(markedValue), Delay: 20 * time.Second})
		sendMessage(t, c.Client(), client.Message{Topic: "orders", Delay: 21 * time.Second})
		require.NoError(t, partitionOn(t, c.Leader("orders", 0)).Checkpoints().Save(true)) // or a takeover would skip it
		damageEverywhere(t, c)
		testenv.Sleep(40 * time.Second)
		require.Contains(t, log.String(), fmt.Sprint("millrace delay cancel ", ack))
		cancelled, err := c.Client().CancelScheduled(t.Context(), "orders", 0, ack.Ticket)
		require.NoError(t, err)
		require.True(t, cancelled)
		c.Await("the next message", func() bool { return partitionOn(t, c.Leader("orders", 0)).PartLog().Visible().Offset == 1 })
	}, clustertest.Options{Log: &log})
}

// partitionOn returns the first partition of orders at its leader.
func partitionOn(t *testing.T, leader *clustertest.Node) *broker.Partition {
	topic, err := leader.Broker.Topic("orders")
	require.NoError(t, err)
	p, err := topic.Partition(0)
	require.NoError(t, err)
	return p
}

func TestDeadLetterDamagedOnEveryReplicaIsWrittenWithoutItsValue(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		sendMessage(t, c.Client(), client.Message{Topic: "orders", Value: []byte(markedValue)})
		q, err := c.Client().Queue("orders", "workers", client.DeadLetters("letters"))
		require.NoError(t, err)
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			damageEverywhere(t, c)
			require.NoError(t, d.Dead(t.Context(), "rejected"))
			break
		}
		testenv.Sleep(30 * time.Second)
		require.Equal(t, []string{""}, read(t, c.Client(), "letters"))
	})
}
