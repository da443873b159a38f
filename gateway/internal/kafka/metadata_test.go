package kafka

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/millrace-mq/millrace/internal/testenv"
)

func TestMetadataSpreadsPartitionsOverGatewaysThatAreUp(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 3)
		e.createTopic("orders", 24)
		leaders := func() (of []int32, count map[int32]int) {
			m, err := kadm.NewClient(e.franz()).Metadata(t.Context(), "orders")
			require.NoError(t, err)
			count = map[int32]int{}
			for _, p := range m.Topics["orders"].Partitions.Sorted() {
				of = append(of, p.Leader)
				count[p.Leader]++
			}
			require.Len(t, m.Brokers, len(count))
			return of, count
		}
		before, count := leaders()
		require.Len(t, before, 24)
		require.Len(t, count, 3)

		e.gateways[1].kill()
		testenv.Sleep(2 * probeInterval)
		after, count := leaders()
		require.Len(t, count, 2)
		for i := range before {
			if count[before[i]] > 0 {
				require.Equal(t, before[i], after[i], "partition %d of a running gateway moved", i)
			}
		}

		e.gateways[1].restart()
		testenv.Sleep(2 * probeInterval)
		after, _ = leaders()
		require.Equal(t, before, after)
	})
}
