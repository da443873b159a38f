package integration

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestThePartsOfABatchAreListedThroughTheJobThatReturnedIt(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		job := s.enqueue("a", step("job"))
		results := func() (list []string, err error) {
			for part, err := range s.queues["a"].Parts(s.Context(), job) {
				if err != nil {
					return nil, err
				}
				list = append(list, part.Result)
			}
			return list, nil
		}
		_, err := results()
		require.ErrorContains(s, err, "has returned no batch")

		s.take("a", "job", batching(step("one"), step("two")))
		s.take("a", "one", succeeding)
		list, err := results()
		require.NoError(s, err)
		require.Equal(s, []string{"one", ""}, list)

		s.take("a", "two", continuing(step("three")))
		s.take("a", "three", succeeding)
		s.take("a", "callback", succeeding)
		list, err = results()
		require.NoError(s, err)
		require.Equal(s, []string{"one", "three"}, list)
	})
}

func TestAPartCannotContinueWhereItsBatchCannotWait(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		s.enqueue("a", step("job"))
		s.take("a", "job", batching(step("part")))
		s.take("a", "part", func(ctx context.Context, d *client.Delivery) error {
			require.ErrorContains(s, d.Then(ctx, stepIn("a", "delayed", time.Second)), "is a part of a batch")
			require.ErrorContains(s, d.Then(ctx, stepIn("b", "elsewhere", 0)), "is a part of a batch")
			return d.Ack(ctx)
		})
		require.Equal(s, []string{"callback"}, s.drain("a"))
	})
}

func TestADeadLetterHasNoSuccessorsAndNoLargeResult(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		s.enqueue("a", step("job"))
		s.take("a", "job", dying)
		var err error
		s.queues["dead"], err = s.cl.Queue("dead", settingrules.DeadLetterQueue)
		require.NoError(s, err)
		s.take("dead", "job", func(ctx context.Context, d *client.Delivery) error {
			require.ErrorContains(s, d.Then(ctx, step("next")), "a dead letter cannot have successors")
			require.ErrorIs(s, d.AckWithResult(ctx, strings.Repeat("r", 2*protocol.MaxResult)), protocol.TooLarge)
			return d.Ack(ctx)
		})
	})
}

func TestAJobOfACompactedTopicHasNoSuccessors(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t, brokertest.Options{}).Client()
		_, err := c.EnsureTopic(t.Context(), "jobs", client.TopicCleanup(protocol.CleanupCompact))
		require.NoError(t, err)
		onFirstDelivery(t, c, ensuredQueue(t, c, "jobs", "q"), func(ctx context.Context, d *client.Delivery) {
			require.ErrorContains(t, d.Then(ctx, stepWithKey("next", "k")), "is compacted")
		})
	})
}
