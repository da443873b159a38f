package behavior

import (
	"context"
	"errors"
	"iter"
	"testing"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestCostsInGo(t *testing.T) {
	in := Interface{Driver: goDriver{}, Status: statusInGo, Declare: declareInGo, Handlers: true, Flows: true}
	Measure(t, Subject{Name: "go", Interface: in, Batch: batchInGo, Atomic: atomicInGo, Lists: map[Feature]Lister{
		ListTraced: listInGo(traceInGo),
		ListTopics: listInGo((*client.Client).Topics),
		ListQueues: listInGo(func(c *client.Client, ctx context.Context) iter.Seq2[protocol.SubscriptionInfo, error] {
			return c.Subscriptions(ctx, Topic)
		}),
	}})
}

func batchInGo(ctx context.Context, e Endpoint, messages []Message) error {
	return withProducer(ctx, e, func(_ *client.Client, p *client.Producer) (err error) {
		for _, m := range messages {
			err = errors.Join(err, p.Async(messageInGo(m), nil))
		}
		return errors.Join(err, p.Flush(ctx))
	})
}

func atomicInGo(ctx context.Context, e Endpoint, messages []Message) error {
	var all []client.Message
	for _, m := range messages {
		all = append(all, messageInGo(m))
	}
	return withProducer(ctx, e, func(_ *client.Client, p *client.Producer) error { return p.SendAtomic(ctx, all...) })
}

func listInGo[T any](items func(*client.Client, context.Context) iter.Seq2[T, error]) Lister {
	return func(ctx context.Context, e Endpoint, _ string) (n int, err error) {
		err = withClient(ctx, e, func(c *client.Client) error {
			for _, err := range items(c, ctx) {
				if err != nil {
					return err
				}
				n++
			}
			return nil
		})
		return n, err
	}
}

// traceInGo searches all partitions, as the other interfaces do.
func traceInGo(c *client.Client, ctx context.Context) iter.Seq2[protocol.TraceEvent, error] {
	return func(yield func(protocol.TraceEvent, error) bool) {
		topic, err := c.DescribeTopic(ctx, Topic)
		if err != nil {
			yield(protocol.TraceEvent{}, err)
			return
		}
		ask := protocol.Trace{Kind: protocol.TraceKey, Value: SoughtKey, From: protocol.Start, To: protocol.End}
		for ask.Partition = range uint32(len(topic.Partitions)) {
			for event, err := range c.Trace(ctx, Topic, ask) {
				if !yield(event, err) {
					return
				}
			}
		}
	}
}
