package integration

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

func TestAThinnedPartitionStopsWritingWhileItIsIdle(t *testing.T) {
	const retention, jobs = 2 * round, 8
	topic := []client.TopicOption{client.TopicRetention(retention)}
	for _, nodes := range soak.Layouts(1, 3) {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			onClusterWith(t, clustertest.Options{Nodes: nodes}, topic, func(s *site) {
				q := s.queue()
				s.sendVersions(0, jobs)
				s.handle(q, jobs, func(d *client.Delivery) error {
					if d.Offset == 0 {
						return d.Snooze(s.Context(), time.Hour, "")
					}
					return d.Ack(s.Context())
				})
				testenv.Sleep(10 * retention)
				require.Equal(s, []string{"0"}, s.storedValues())

				before := s.servedPartition().Log().Written()
				testenv.Sleep(4 * retention)
				require.Equal(s, before, s.servedPartition().Log().Written())
			})
		})
	}
}
