package repair

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// The coordinator loses the record that added one topic, so a commit would reach only the others.
func TestProducerCannotCommitAcrossARepairOfItsCoordinator(t *testing.T) {
	for name, topics := range map[string][]string{"last record": {"first", "forgotten"}, "earlier record": {"first", "forgotten", "third"}} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				disk := vfs.NewMem()
				b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }})
				cl := b.Client()
				begin := func(topics ...string) *client.Transaction {
					p, err := cl.NewTransactionalProducer(t.Context(), "billing")
					require.NoError(t, err)
					tx, err := p.Begin(t.Context())
					require.NoError(t, err)
					for _, topic := range topics {
						_, err := cl.EnsureTopic(t.Context(), topic, client.TopicPartitions(1))
						require.NoError(t, err)
						_, err = tx.Send(t.Context(), client.Message{Topic: topic, Value: []byte("part")})
						require.NoError(t, err)
					}
					return tx
				}
				tx := begin(topics...)
				testenv.Sleep(time.Second)

				f := snapshot(t, disk, ".")
				for name, content := range f {
					at := bytes.Index(content, []byte("forgotten"))
					if strings.Contains(name, txn.Topic) && strings.HasSuffix(name, ".wal") && at >= 0 {
						f.flip(name, at)
					}
				}
				disk = f.disk(t)
				plan := planOf(t, disk)
				require.NotEmpty(t, plan.Findings)
				require.NoError(t, plan.Apply(t.Context()))
				b.Restart(false)
				b.Restart(false)
				require.ErrorIs(t, tx.Commit(t.Context()), client.ErrProducerFenced)

				require.NoError(t, begin("next").Commit(t.Context()))
				testenv.Sleep(time.Second)
				for _, name := range topics {
					topic, err := b.Broker.Topic(name)
					require.NoError(t, err)
					require.Empty(t, committed(t, topic.Partitions()[0]), name)
				}
			})
		})
	}
}
