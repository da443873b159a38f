package slowdisk

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

// Kafka with fsync takes three flushes until it answers, and two more before the next transaction can begin. In a
// cluster, Raft flushes BEGIN although nobody waits for it, and the message's flush follows that one.
func TestFlushesOfATransactionOfOneMessage(t *testing.T) {
	const transactions = 20
	for nodes, limit := range map[int]float64{1: 3.5, 3: 4.7} {
		layout{nodes, 2, 1, 2 * time.Millisecond}.run(t, "", func(s *site) {
			p, err := s.client().NewTransactionalProducer(s.t.Context(), "x")
			require.NoError(s.t, err)
			run := func() {
				for range transactions {
					tx, err := p.Begin(s.t.Context())
					require.NoError(s.t, err)
					require.NoError(s.t, tx.Async(client.Message{Topic: "t", Value: []byte("v")}, nil))
					require.NoError(s.t, tx.Commit(s.t.Context()))
				}
			}
			run()
			s.slowly(func() {
				start := time.Now()
				run()
				s.requireAtMost(limit, s.flushesSince(start)/transactions)
			})
		})
	}
}
