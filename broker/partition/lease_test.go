package partition

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// The tests of the server count per message, which hides an allocation for each call.
func TestALeaseAndItsAckAllocateNothing(t *testing.T) {
	const runs = 200
	for name, pooled := range map[string]bool{"standing credit": false, "pool": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := openPartition(t)
				createQueue(t, p)
				publishKeys(t, p, 1, slices.Repeat([]string{"k"}, runs+1)...)
				c, _, err := p.Consume(t.Context(), 1, &protocol.SubscriptionSpec{Name: "q"}, ConsumerOptions{Consumer: 1, Wake: func() {}})
				require.NoError(t, err)
				var pool *PoolConsumer
				if pooled {
					pool, _, err = JoinPool(c, &protocol.PoolSubscribe{})
					require.NoError(t, err)
				}

				var result PoolResult
				var reply protocol.SettleReply
				ack := make([]protocol.SettleItem, 1)
				require.Zero(t, testing.AllocsPerRun(runs, func() {
					if pooled {
						result, err = pool.Request(PoolRequest{Asked: true, Credit: 1}, result.Grants[:0])
					} else {
						result.Grants, _, err = c.Lease(1, result.Grants[:0])
					}
					require.NoError(t, err)
					g := result.Grants[0]
					ack[0] = protocol.SettleItem{Verb: protocol.SettleAck, Lease: g.Lease, Base: g.Base, Records: g.Records}
					_, err = c.Settle(ack, &reply)
					require.NoError(t, err)
				}))
				require.Empty(t, reply.Refused)
			})
		})
	}
}
