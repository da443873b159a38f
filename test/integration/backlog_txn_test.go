package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/backlog"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/test/testenv"
)

// cappedPartition has no reader, and room for one message. The test is the coordinator of its transactions.
type cappedPartition struct {
	*testing.T
	core   *partition.Core
	serial uint64
}

func newCappedPartition(t *testing.T) *cappedPartition {
	topic, err := testenv.Start(t).Broker.Create("t", protocol.TopicSettings{{ID: protocol.SettingMaxBacklog, Value: 1}})
	require.NoError(t, err)
	return &cappedPartition{T: t, core: topic.Partitions()[0].Core}
}

func (c *cappedPartition) mark(marker protocol.Frame) {
	c.serial++
	d := txn.Delivery{Source: txn.Source{Topic: 1}, Parcels: []txn.Parcel{{Serial: c.serial, Frames: marker}}}
	require.NoError(c, c.core.Transactions().Receive(c.Context(), &d))
}

func (c *cappedPartition) begin(epoch uint16, timeout time.Duration) txn.Producer {
	p := txn.Producer{ID: txnstate.NewProducerID(c.serial), Epoch: epoch}
	c.mark((&txn.Begin{Producer: p, Deadline: time.Now().Add(timeout).UnixNano(), Owner: "x"}).Frame())
	return p
}

// sendFirst appends the first message of a transaction.
func (c *cappedPartition) sendFirst(p txn.Producer) error {
	batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: p.ID, ProducerEpoch: p.Epoch}}
	require.NoError(c, batch.Add(nil, []byte("v"), nil))
	run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
	require.NoError(c, err)
	run.Transactional = true
	return c.core.AppendOnce([]storage.Entry{{Run: run}}, true, nil)[0].Err
}

// admittedSoon reports whether a new transaction, which is refused at first, is admitted 2 s later.
func (c *cappedPartition) admittedSoon(timeout time.Duration) bool {
	p := c.begin(0, timeout)
	require.True(c, client.IsBacklogFull(c.sendFirst(p)))
	testenv.Sleep(2 * time.Second)
	return c.sendFirst(p) == nil
}

func TestNoTransactionIsAdmittedToAFullBacklogBehindOneInDoubt(t *testing.T) {
	for _, epoch := range []uint16{0, 1 << 15} {
		testenv.Run(t, func(t *testing.T) {
			c := newCappedPartition(t)
			require.NoError(t, c.sendFirst(c.begin(epoch, time.Hour)))
			require.Equal(t, !txnstate.InDoubt(epoch), c.admittedSoon(time.Hour))
		})
	}
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestATransactionIsAdmittedToAFullBacklogBeforeItTimesOut(t *testing.T) {
	for timeout, admitted := range map[time.Duration]bool{4 * time.Second: true, time.Minute: false} {
		testenv.Run(t, func(t *testing.T) {
			c := newCappedPartition(t)
			first := c.begin(0, time.Hour)
			require.NoError(t, c.sendFirst(first))
			c.mark((&txn.End{Producer: first, Commit: true}).Frame())
			require.ErrorContains(t, c.core.BacklogLimiter().CheckOutput(backlog.OutputSource{}, 0), "must join its group")
			require.Equal(t, admitted, c.admittedSoon(timeout))
		})
	}
}
