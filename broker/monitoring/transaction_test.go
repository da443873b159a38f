package monitoring

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestHealthzNamesATransactionalIDOnlyWithoutAuthentication(t *testing.T) {
	for _, auth := range []bool{false, true} {
		testenv.Run(t, func(t *testing.T) {
			s := fallSick(t, vfs.NewMem())
			users, err := guard.Open(vfs.NewMem(), s.now.Load, nil)
			require.NoError(t, err)
			clients := server.New(s.broker, server.Options{Auth: auth, Guard: users})
			defer func() { require.NoError(t, clients.Close()) }()
			s.Attach(s.broker, clients)

			topic, err := s.broker.Create("orders", nil)
			require.NoError(t, err)
			p, producer := topic.Partitions()[0].Core, txn.Producer{ID: 1}
			begin := txn.Parcel{Serial: 1, Frames: (&txn.Begin{Producer: producer, Owner: "secret"}).Frame()}
			require.NoError(t, p.Transactions().Receive(t.Context(), &txn.Delivery{Source: txn.Source{Topic: 1}, Parcels: []txn.Parcel{begin}}))
			batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: producer.ID}}
			require.NoError(t, batch.Add(nil, []byte("open"), nil))
			run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
			require.NoError(t, err)
			run.Transactional = true
			require.NoError(t, p.AppendOnce([]storage.Entry{{Run: run}}, true, nil)[0].Err)
			s.now.Add(int64(time.Minute))
			s.passed.Add(int64(time.Minute))

			_, body := s.get("/healthz")
			require.Contains(t, body, "readers of orders/0 wait at offset 0")
			require.Equal(t, !auth, strings.Contains(body, "secret"), body)

			_, err = s.broker.CreateSubscription(t.Context(), "orders", &protocol.SubscriptionSpec{Name: "q"}, 0)
			require.NoError(t, err)
			_, body = s.get("/metrics")
			require.Regexp(t, `millrace_queue_behind_transaction_records\S* 1\n`, body)
			require.Regexp(t, `millrace_queue_behind_transaction_seconds\S* 60`, body)
			require.Contains(t, body, "millrace_transactional_oldest_open_seconds 60")
		})
	}
}
