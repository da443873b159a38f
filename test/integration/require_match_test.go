package integration

import (
	"context"
	"errors"
	"flag"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// strictSales creates the topic sales with require_match, and returns its only queue, which wants placed orders.
func strictSales(t *testing.T, c *client.Client) *client.Queue {
	_, err := c.EnsureTopic(t.Context(), "sales", client.TopicRequireMatch(true))
	require.NoError(t, err)
	return salesQueue(t, c, "q", "type=placed")
}

func TestRequireMatchSparesAStepButNotAnEventThatCopiesItsHeaders(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		q, p := strictSales(t, c), producerOf(t, c)
		_, err := p.Send(t.Context(), saleEvent("placed"))
		require.NoError(t, err)

		var steps atomic.Int64
		startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error {
			parent, isStep := d.Headers.Get(client.HeaderFlowParent)
			if !isStep {
				return d.Then(ctx, client.Message{Value: []byte("step")})
			}
			event := saleEvent("typo")
			event.Headers = append(event.Headers, client.Header{Name: client.HeaderFlowParent, Value: parent})
			_, err := p.Send(ctx, event)
			assert.ErrorIs(t, err, protocol.NoDestination)
			assert.ErrorIs(t, d.Emit(ctx, event), protocol.NoDestination)
			steps.Add(1)
			return errors.New("it dies")
		})
		awaitCount(t, 1, &steps)
		testenv.Sleep(time.Minute)
		_, err = c.Redrive(t.Context(), "sales.dlq", client.RedriveOptions{})
		require.NoError(t, err)
		awaitCount(t, 2, &steps)
	})
}

func TestRequireMatchSparesThePartsAndTheCallbackOfABatch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		q := strictSales(t, c)
		_, err := producerOf(t, c).Send(t.Context(), saleEvent("placed"))
		require.NoError(t, err)
		var steps atomic.Int64
		startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error {
			if _, isStep := d.Headers.Get(client.HeaderFlowParent); isStep {
				steps.Add(1)
				return nil
			}
			return d.Batch(ctx, []client.Message{{}}, client.Message{})
		})
		awaitCount(t, 2, &steps)
	})
}

func TestRequireMatchNamesTheMessageOfATransaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		strictSales(t, c)
		err := producerOf(t, c).SendAtomic(t.Context(), client.Message{Topic: "other"}, saleEvent("placed"), saleEvent("typo"))
		require.ErrorContains(t, err, `messages[2]: NO_DESTINATION: no queue of topic sales wants the message with type="typo"; correct`)
	})
}

func TestRequireMatchNamesTheValueOfEachMessage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		strictSales(t, c)
		p := producerOf(t, c)
		var errs [4]error
		for i, m := range []client.Message{saleEvent("a"), saleEvent("a"), saleEvent("b"), {Topic: "sales"}} {
			require.NoError(t, p.Async(m, func(_ client.Ack, err error) { errs[i] = err }))
		}
		require.NoError(t, p.Close(t.Context()))
		for i, text := range []string{`with type="a"`, `with type="a"`, `with type="b"`, "without the header type"} {
			require.ErrorContains(t, errs[i], text)
		}
	})
}

func TestAJobWhoseEventNoQueueWantsIsDeadAfterOneAttempt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		q := strictSales(t, c)
		ack, err := producerOf(t, c).Send(t.Context(), saleEvent("placed"))
		require.NoError(t, err)
		startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error { return d.Emit(ctx, saleEvent("typo")) })
		status, err := q.Wait(t.Context(), ack.Job())
		require.NoError(t, err)
		require.Equal(t, "dead", status.State.String())
		require.Equal(t, 1, status.Attempts)
		require.Contains(t, status.Error, `type="typo"`)
	})
}

var writeRequireMatch = flag.Bool("write-require-match", false, "replace "+requireMatchFixture+"; never do that once its format is released")

// requireMatchFixture is a killed member at metadata level 7, after strictSales.
const requireMatchFixture = "testdata/require-match.tar.gz"

func TestAStoredRequireMatchOfLevel7StillApplies(t *testing.T) {
	if *writeRequireMatch {
		testenv.Run(t, func(t *testing.T) {
			n := clustertest.Start(t, clustertest.Options{Nodes: 1}).Nodes[0]
			strictSales(t, n.Client())
			n.Kill()
			clustertest.PackDisk(t, n.Disk, requireMatchFixture)
		})
	}
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t, clustertest.Options{Nodes: 1})
		n := cluster.Nodes[0]
		n.Kill()
		n.Disk = clustertest.UnpackDisk(t, requireMatchFixture)
		n.Start()
		cluster.Settle()
		p := producerOf(t, n.Client())
		_, err := p.Send(t.Context(), saleEvent("typo"))
		require.ErrorIs(t, err, protocol.NoDestination)
		_, err = p.Send(t.Context(), saleEvent("placed"))
		require.NoError(t, err)
	})
}
