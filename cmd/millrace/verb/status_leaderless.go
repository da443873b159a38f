package verb

import (
	"context"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// CountLeaderless returns the number of partitions without a leader for each of the topics that has any. A standalone
// broker has none.
func CountLeaderless(ctx context.Context, cl *client.Client, topics []string) (map[string]int, error) {
	hello, err := cl.Broker(ctx)
	if err != nil || hello.Features&protocol.FeatureRoutes == 0 {
		return nil, err
	}
	counts := make(map[string]int)
	view, err := manage.AvailabilityOf(ctx, cl, "")
	for _, topic := range topics {
		if n := len(view.Unavailable(topic)); n > 0 {
			counts[topic] = n
		}
	}
	return counts, err
}
