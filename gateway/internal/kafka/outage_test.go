package kafka

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/memnet"
)

func TestTransactionalProducerDoesNotSpinWhileTheBrokerIsDown(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const tooManyDials = 1000
		var dials atomic.Int64
		dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
			if dials.Add(1) > tooManyDials {
				time.Sleep(time.Second) // lets virtual time pass, so that the test fails and does not hang
			}
			return memnet.Dial(ctx, network, addr)
		}
		e := start(t)
		e.createTopic("orders", 1)
		producer := e.franz(kgo.DefaultProduceTopic("orders"), kgo.TransactionalID("copier"), kgo.Dialer(dial),
			kgo.RequestRetries(0), kgo.MaxVersions(kversion.V3_9_0())) // it then repeats AddPartitionsToTxn without a pause
		require.NoError(t, producer.BeginTransaction())
		require.NoError(t, producer.ProduceSync(t.Context(), kgo.StringRecord("before")).FirstErr())
		require.NoError(t, producer.EndTransaction(t.Context(), kgo.TryCommit))

		e.broker.Stop()
		require.NoError(t, producer.BeginTransaction())
		stored := make(chan error, 1)
		producer.Produce(t.Context(), kgo.StringRecord("during"), func(_ *kgo.Record, err error) { stored <- err })
		testenv.Sleep(10 * time.Second)
		e.broker.Resume()
		require.NoError(t, <-stored)
		require.Less(t, dials.Load(), int64(tooManyDials))
	})
}
