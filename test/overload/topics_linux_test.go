package overload

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

func createWithQueue(ctx context.Context, c *client.Client, topic string) error {
	if _, err := c.CreateTopic(ctx, topic, protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1}}, false); err != nil {
		return err
	}
	_, err := c.CreateSubscription(ctx, topic, protocol.SubscriptionSpec{Name: "work"}, false)
	return err
}

func alter(ctx context.Context, c *client.Client, topic string) error {
	_, err := c.AlterTopic(ctx, topic, protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 3_600_000}})
	return err
}

func remove(ctx context.Context, c *client.Client, topic string) error {
	return c.DeleteTopic(ctx, topic)
}

// names returns a prefix with each number from first up to end.
func names(prefix string, first, end int) (list []string) {
	for i := first; i < end; i++ {
		list = append(list, fmt.Sprint(prefix, i))
	}
	return list
}

// BenchmarkScaleTopics reports the CPU time of all nodes for creating a topic with a queue, altering it and deleting it,
// beside other such topics. That includes what the nodes do meanwhile for the idle topics.
func BenchmarkScaleTopics(b *testing.B) {
	const measured = 500
	requests := []struct {
		name string
		send func(context.Context, *client.Client, string) error
	}{{"create", createWithQueue}, {"alter", alter}, {"delete", remove}}
	eachLayout(b, func(b *testing.B, nodes brokers) {
		c, existing := nodes.client(b, 0), 0
		for _, size := range sizes {
			b.Run(fmt.Sprint("topics=", size), func(b *testing.B) {
				create := func(topic string) error { return createWithQueue(b.Context(), c, topic) }
				require.NoError(b, errors.Join(concurrent.Errors(names("idle", existing, size), 4, create)...))
				existing = size
				nodes.awaitInSync(b)
				b.ReportMetric(nodes.idlePercent(b), "idle-%core")
				for _, request := range requests {
					cost := nodes.cost(b, request.name, func() {
						for _, topic := range names("new", 0, measured) {
							require.NoError(b, request.send(b.Context(), c, topic))
						}
					})
					b.ReportMetric(float64(cost.Microseconds())/measured, "cpu-µs/"+request.name)
				}
			})
		}
	})
}
