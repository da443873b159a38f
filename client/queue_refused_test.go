package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
)

// Nobody repeats these settlements. The message must return after the visibility, not after AutoExtend.
func TestMessageWhoseSettlementWasRefusedIsDeliveredAgain(t *testing.T) {
	type settle func(*testing.T, *client.Producer, *client.Delivery)
	async := func(t *testing.T, _ *client.Producer, d *client.Delivery) {
		assert.NoError(t, d.AckAsync(func(err error) { assert.ErrorIs(t, err, protocol.NoSpace) }))
	}
	for name, c := range map[string]struct {
		work   bool
		verb   string
		settle settle
	}{
		"AckAsync in Work":   {true, "SETTLE", async},
		"AckAsync in a loop": {false, "SETTLE", async},
		"Ack in a loop": {false, "SETTLE", func(t *testing.T, _ *client.Producer, d *client.Delivery) {
			assert.ErrorIs(t, d.Ack(t.Context()), protocol.NoSpace)
		}},
		"AckAndSendAtomic in a loop": {false, "TRANSACT", func(t *testing.T, p *client.Producer, d *client.Delivery) {
			assert.ErrorIs(t, d.AckAndSendAtomic(t.Context(), p, client.Message{Topic: "out"}), protocol.Denied)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				cl := open(t, b.Addr())
				topicOf(t, cl, 1)
				share(t, cl, 1, 1)
				p := producer(t, cl)
				q, err := cl.Queue("t", "q", client.Prefetch(2))
				require.NoError(t, err)
				b.Fail(c.verb, 1, map[string]error{"SETTLE": protocol.NoSpace, "TRANSACT": protocol.Denied}[c.verb])
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
				defer cancel()
				handle := func(_ context.Context, d *client.Delivery) error {
					if d.Attempt == 1 {
						c.settle(t, p, d)
						return nil
					}
					defer cancel()
					return d.Ack(t.Context())
				}
				if c.work {
					require.NoError(t, q.Work(ctx, 1, handle))
				} else {
					for d, err := range q.Deliveries(ctx) {
						if ctx.Err() == nil {
							require.NoError(t, err)
							require.NoError(t, handle(ctx, d))
						}
					}
				}
				info, err := cl.DescribeSubscription(t.Context(), "t", "q")
				require.NoError(t, err)
				require.Equal(t, protocol.QueueCounts{Accepted: 1, Acked: 1}, info.Counts)
			})
		})
	}
}

func TestRunningHandlerKeepsItsLeaseAfterARefusedSettlement(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b.Addr())
		topicOf(t, cl, 1)
		share(t, cl, 1, 1)
		q, err := cl.Queue("t", "q")
		require.NoError(t, err)
		b.Fail("SETTLE", 1, protocol.NoSpace)
		ctx, cancel := context.WithCancel(t.Context())
		require.NoError(t, q.Work(ctx, 1, func(ctx context.Context, d *client.Delivery) error {
			defer cancel()
			assert.ErrorIs(t, d.Ack(ctx), protocol.NoSpace)
			<-time.After(2 * time.Minute)
			assert.NoError(t, d.Ack(ctx))
			return nil
		}))
	})
}
