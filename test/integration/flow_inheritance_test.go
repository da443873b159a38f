package integration

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestWhatStepsInheritByDefault(t *testing.T) {
	const both, priority = "tenant high", " high"
	for name, want := range map[string]struct {
		options    []client.QueueOption
		step, part string
	}{
		"plain":          {nil, both, both},
		"limit of keys":  {[]client.QueueOption{client.KeyInFlight(1)}, both, both},
		"latest":         {[]client.QueueOption{client.Latest()}, priority, priority},
		"ordered":        {[]client.QueueOption{client.Ordered()}, both, priority},
		"ordered, named": {[]client.QueueOption{client.Ordered(), client.InheritKey()}, both, both},
		"ordered, rate":  {[]client.QueueOption{client.Ordered(), client.KeyRate(1, time.Second)}, both, both},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := testenv.Start(t).Client()
				_, err := c.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(4))
				require.NoError(t, err)
				q := ensuredQueue(t, c, "jobs", "q", want.options...)
				var mu sync.Mutex
				seen := map[string]string{}
				startWorkers(t, q, 2, func(ctx context.Context, d *client.Delivery) error {
					mu.Lock()
					seen[string(d.Value)] = fmt.Sprintf("%s %v", d.Key, d.Lane)
					mu.Unlock()
					switch string(d.Value) {
					case "start":
						return d.Then(ctx, step("successor"))
					case "successor":
						return d.Batch(ctx, []client.Message{step("part"), step("part")}, step("callback"))
					}
					return d.AckWithResult(ctx, string(d.Value))
				})
				first := stepWithKey("start", "tenant")
				first.Lane = client.High
				requireFlowResult(t, q, publishFirstJob(t, c, first), "callback")
				mu.Lock()
				defer mu.Unlock()
				require.Equal(t, map[string]string{"start": both, "successor": want.step, "part": want.part, "callback": want.step}, seen)
			})
		})
	}
}

func TestAStepInAnotherTopicKeepsItsKeyUnlessThatWouldReplaceOthers(t *testing.T) {
	for name, test := range map[string]struct {
		source, target []client.QueueOption
		key            string
	}{
		"default":             {key: "shop-1"},
		"latest in the first": {source: []client.QueueOption{client.Latest()}, key: "shop-1"},
		"latest in the other": {target: []client.QueueOption{client.Latest()}},
		"inherit_key=no":      {source: []client.QueueOption{client.NoInheritKey()}},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := testenv.Start(t).Client()
				_, err := c.EnsureTopic(t.Context(), "api", client.TopicPartitions(16))
				require.NoError(t, err)
				ofKey, err := producerOf(t, c).Send(t.Context(), client.Message{Topic: "api", Key: []byte("shop-1")})
				require.NoError(t, err)
				first, err := producerOf(t, c).Send(t.Context(), client.Message{Topic: "sync", Key: []byte("shop-1")})
				require.NoError(t, err)
				source, target := ensuredQueue(t, c, "sync", "q", test.source...), ensuredQueue(t, c, "api", "q", test.target...)
				startWorkers(t, source, 1, func(ctx context.Context, d *client.Delivery) error {
					return d.Then(ctx, client.Message{Topic: "api"})
				})
				startWorkers(t, target, 1, func(ctx context.Context, d *client.Delivery) error {
					return d.AckWithResult(ctx, string(d.Key))
				})
				status, err := source.Wait(t.Context(), first.Job())
				require.NoError(t, err)
				require.Equal(t, test.key, status.Result)
				if test.key != "" {
					require.Equal(t, ofKey.Partition, status.Partition)
				}
			})
		})
	}
}
