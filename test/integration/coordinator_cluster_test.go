package integration

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const coordinators = 8

func coordinatorOf(c *clustertest.Cluster, id string) *clustertest.Node {
	return c.Leader(txn.Topic, txn.CoordinatorOf(id, coordinators))
}

func TestNextCoordinatorContinuesOpenTransactions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		cl := c.Client()
		create(t, cl, 1, "a", "b")
		p := transactionalProducer(t, cl, "x", client.TransactionTimeout(20*time.Second))
		c.Settle()

		tx := begin(t, p, "a1")
		first := coordinatorOf(c, "x")
		first.Kill()
		require.NoError(t, tx.Async(message("b1"), nil))
		require.NoError(t, tx.Commit(t.Context()))
		first.Start()
		c.Settle()

		begin(t, p, "a2", "b2")
		coordinatorOf(c, "x").Kill()
		commit(t, transactionalProducer(t, cl, "y"), "a3")
		require.Equal(t, []string{"a1", "b1"}, readIsolated(t, cl, "a", "b"))
		testenv.Sleep(20 * time.Second)
		require.Equal(t, []string{"a1", "a3", "b1"}, readIsolated(t, cl, "a", "b"))

		states := map[string]string{}
		for info, err := range cl.Transactions(t.Context()) {
			require.NoError(t, err)
			states[info.ID] = info.State
		}
		require.Equal(t, map[string]string{"x": "aborted", "y": "committed"}, states)
	})
}

func TestFormerCoordinatorDoesNotAnswerFromMemory(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		transactionalProducer(t, c.Client(), "x")
		c.Settle()
		former := coordinatorOf(c, "x")
		near := former.Client(client.Routing(false))
		_, err := near.DescribeTransaction(t.Context(), "x")
		require.NoError(t, err)
		former.Isolate()
		err = raw.Of(near).Ask(t.Context(), protocol.OpTxnEnd, "x", &txn.EndRequest{Producer: txn.Producer{ID: 1}}, nil)
		require.Error(t, err)
		require.NotErrorIs(t, err, protocol.Fenced, "the next leader may have given out that producer")
	})
}

// copier copies the topic in to the topics a and b until ctx ends, in transactions of a few records.
func copier(ctx context.Context, t *testing.T, cl *client.Client, id string, copied *atomic.Int64) {
	p, err := cl.NewTransactionalProducer(ctx, id, client.TransactionTimeout(10*time.Second), client.DeliveryTimeout(2*time.Second))
	g, joinErr := cl.JoinGroup("g", []string{"in"})
	if !assert.NoError(t, errors.Join(err, joinErr)) {
		return
	}
	for n := 0; ctx.Err() == nil; {
		for b, err := range g.Batches(ctx) {
			if err != nil {
				break
			}
			tx, err := p.Begin(ctx)
			if err != nil {
				assert.NotErrorIs(t, err, client.ErrProducerFenced)
				break
			}
			records := 0
			for rec := range tx.Consume(b) {
				_ = tx.Async(message("a"+string(rec.Value)), nil) // Commit reports it
				_, _ = tx.Send(ctx, message("b"+string(rec.Value)))
				time.Sleep(100 * time.Millisecond)
				if records++; records == 3 {
					break
				}
			}
			if n++; n%5 == 0 {
				_ = tx.Abort(ctx) // Begin completes it
				continue
			}
			err = tx.Commit(ctx)
			assert.False(t, err != nil && errors.Is(err, client.ErrTransactionAborted) == errors.Is(err, protocol.UnknownOutcome), "%v", err)
			if err == nil {
				copied.Add(int64(records))
			}
		}
	}
}

func TestEachInputIsCopiedOnceThroughFailovers(t *testing.T) {
	const partitions, each = 3, 100
	for seed := range uint64(3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				rng := rand.New(rand.NewPCG(seed, 82))
				c := clustertest.Start(t, clustertest.Options{Latency: func() time.Duration { return 5 * time.Millisecond }})
				cl := c.Client()
				create(t, cl, 2, "a", "b")
				fillInputs(t, cl, partitions, each)
				ctx, stop := context.WithCancel(t.Context())
				var copiers sync.WaitGroup
				defer copiers.Wait()
				defer stop()
				var copied atomic.Int64
				for _, id := range []string{"x", "y"} {
					own := c.Client()
					copiers.Go(func() { copier(ctx, t, own, id, &copied) })
				}
				c.Await("the first transactions", func() bool { return copied.Load() > 10 })
				for round := range 6 {
					victim := []*clustertest.Node{coordinatorOf(c, "x"), c.Leader("a", 0), c.Leader("in", 1)}[round%3]
					if rng.IntN(2) == 0 {
						victim.PowerCut(rng)
						testenv.Sleep(3 * time.Second)
						victim.Start()
					} else {
						victim.Freeze()
						testenv.Sleep(3 * time.Second)
						c.Heal()
					}
					c.Settle()
					testenv.Sleep(time.Duration(rng.IntN(500)) * time.Millisecond)
				}
				c.Await("the group's offsets", func() bool {
					for n := range uint32(partitions) {
						topic, err := c.Leader("in", n).Broker.Topic("in")
						require.NoError(t, err)
						if at, _ := topic.Partitions()[n].Groups().Committed("g"); at < each {
							return false
						}
					}
					return true
				})
				var want []string
				for i := range partitions * each {
					want = append(want, fmt.Sprint("a", i), fmt.Sprint("b", i))
				}
				testenv.Sleep(10 * time.Second) // an abandoned transaction may still hold a partition
				require.ElementsMatch(t, want, readIsolated(t, cl, "a", "b"))
			})
		})
	}
}

func TestLostBeginIsSentAgain(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		cl := c.Client()
		create(t, cl, 1, "a")
		transactionalProducer(t, cl, "x")
		c.Settle()
		info, err := cl.DescribeTransaction(t.Context(), "x")
		require.NoError(t, err)
		held := txn.Producer{ID: info.ProducerID}
		offsets := txn.Offsets{Producer: held, Group: "g", Items: []txn.Offset{{Partition: txn.Partition{Topic: "a"}}}}
		add := txn.Add{Producer: held, Partitions: []txn.Partition{{Topic: "a"}}}
		require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpTxnAdd, "x", &add, nil))

		// The partition forgets the transaction, as after a failover that has lost its BEGIN.
		topic, err := c.Leader("a", 0).Broker.Topic("a")
		require.NoError(t, err)
		require.NoError(t, topic.Partitions()[0].Transactions().EndTransaction(t.Context(), txn.End{Producer: txn.Producer(held)}))
		require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpTxnOffsets, "x", &offsets, nil))
	})
}
