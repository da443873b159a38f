package integration

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestALogWithManyAbortsIsReadAtMostTwice(t *testing.T) {
	const committed = 150
	testenv.Run(t, func(t *testing.T) {
		var bytesRead atomic.Int64
		count := func(op vfs.Op) error {
			if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".wal") {
				bytesRead.Add(op.Size)
			}
			return nil
		}
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = vfs.Fault(o.FS, count) }})
		c := b.Client()
		create(t, c, 1, "a")
		q, err := c.Queue("a", "q")
		require.NoError(t, err)
		_, err = q.Ensure(t.Context()) // a queue that starts in the past reads the log once more
		require.NoError(t, err)
		p, value := transactionalProducer(t, c, "x"), strings.Repeat("a", 100)
		for range committed {
			require.NoError(t, begin(t, p, value).Abort(t.Context()))
			commit(t, p, value)
		}
		requireCheap := func(reader func()) {
			b.Restart(false) // so that nothing is cached
			testenv.Sleep(time.Second)
			topic, err := b.Broker.Topic("a")
			require.NoError(t, err)
			size := topic.Partitions()[0].PartLog().Info().Bytes
			bytesRead.Store(0)
			reader()
			factor := float64(bytesRead.Load()) / float64(size)
			t.Logf("the log of %d bytes was read %.2f times", size, factor)
			require.LessOrEqual(t, factor, 2.0)
		}
		requireCheap(func() { require.Len(t, readIsolated(t, c, "a"), committed) })
		requireCheap(func() {
			left := committed
			for d, err := range q.Deliveries(t.Context()) {
				require.NoError(t, err)
				require.NoError(t, d.Ack(t.Context()))
				if left--; left == 0 {
					break
				}
			}
		})
	})
}
