package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestDeadLettersOfRestrictedQueuesDoNotFillTheDisk(t *testing.T) {
	var disk volume
	disk.capacity.Store(24 << 20)
	o := clustertest.Options{Nodes: 1, Broker: func(o *broker.Options) { o.ReserveBytes = 2 << 20 },
		Fault: func(n *clustertest.Node, op vfs.Op) error { return disk.decide(n.Disk, op) }}
	withReader(t, o, nil, func(s *site, reader *client.Client) {
		const jobs = 12
		s.publishPadded(jobs, 500_000)
		for _, name := range []string{"mine1", "mine2", "mine3", "mine4"} { // their letters would take the whole disk
			s.settleEach(s.queueOf(reader, name), jobs, func(d *client.Delivery) error {
				testenv.Sleep(2 * time.Second)
				require.False(s, s.Nodes[0].Broker.Health().DiskFull)
				return d.Dead(s.Context(), "bad")
			})
		}
		s.publishPadded(1, 500_000)
		require.Len(s, s.values("t"), jobs+1)
		require.Greater(s, len(s.values("t.dlq")), jobs, "letters move while there is room")
	})
}
