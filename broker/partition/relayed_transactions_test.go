package partition

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/partition/backlog"
	"github.com/millrace-mq/millrace/broker/partition/txn/txncommit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// forward returns a transaction that stores one message in the peer.
func (r *running) forward(sequence uint64, in txn.Input) *txn.Request {
	output := txn.Output{Target: r.peer.target(), Frames: batchOf(r.T, protocol.Prelude{Flags: protocol.FlagProducer}).Run.Bytes}
	return &txn.Request{Session: 1, Sequence: sequence, Input: in, Outputs: []txn.Output{output}}
}

// acking is the input that acks a grant of consumer 1.
func acking(queue string, g protocol.Grant) txn.Input {
	return txn.Input{Name: queue, Consumer: 1, Acks: []protocol.SettleItem{{Verb: protocol.SettleAck, Lease: g.Lease, Base: g.Base, Records: g.Records}}}
}

func (r *running) findings() (kinds []health.Kind) {
	for _, f := range r.p.AppendFindings(nil) {
		kinds = append(kinds, f.Kind)
	}
	return kinds
}

func TestATransactionCommitsItsInputOnce(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		transact := func(sequence, from, to uint64) error {
			return r.p.transactions.Transact(r.Context(), r.forward(sequence, txn.Input{Name: "g", From: from, To: to}), nil)
		}
		r.publish("a", "b", "c")
		require.NoError(r, transact(1, 0, 2))
		require.Equal(r, 1, r.peer.end())
		require.EqualValues(r, 1, r.p.rt.Counts.Transactions.Load())
		interrupt(r)

		require.NoError(r, transact(1, 0, 2), "a repeat")
		require.EqualValues(r, 1, r.p.rt.Counts.TransactionRepeats.Load())
		require.ErrorIs(r, transact(2, 1, 3), protocol.OutOfSequence)
		require.ErrorIs(r, transact(2, 2, 4), code.ErrCommitBeyondEnd)
		require.ErrorIs(r, r.p.transactions.Transact(r.Context(), r.forward(2, txn.Input{}), protocol.Quota), protocol.Quota)
		require.ErrorIs(r, r.p.groups.Commit(r.Context(), "g", 1), protocol.OutOfSequence, "a delayed commit would undo the transaction")
		committed, _ := r.p.groups.Committed("g")
		require.EqualValues(r, 2, committed)
		require.Equal(r, 1, r.peer.end())
	})
}

func TestATransactionNeedsTheLeaseOfTheJobThatItAcks(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		r.publish("a", "b")
		g := r.join(1, ConsumerOptions{}).take()
		require.ErrorIs(r, r.p.transactions.Transact(r.Context(), r.forward(1, acking("other", g)), nil), protocol.UnknownSubscription)
		require.NoError(r, r.p.transactions.Transact(r.Context(), r.forward(1, acking("q", g)), nil))
		interrupt(r)
		require.ErrorIs(r, r.p.transactions.Transact(r.Context(), r.forward(2, acking("q", g)), nil), protocol.LeaseLost)
		require.Equal(r, []int{1}, r.unsettled("q"))
		require.Equal(r, protocol.StateAcked, r.lookUp(0, atOffset(0)).State)
		require.Equal(r, 1, r.peer.end())
	})
}

func TestTheMessagesOfADecidedTransactionOutlastAnOutageOfTheirTarget(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.beginOutage(protocol.NoSpace)
		require.NoError(r, r.p.transactions.Transact(r.Context(), r.forward(1, txn.Input{}), nil))
		interrupt(r)
		require.EqualValues(r, 1, r.p.transactions.Pending())
		require.Positive(r, r.p.rt.Relays.PendingBytes())
		require.Positive(r, r.p.rt.Counts.RelayErrors.Load())
		require.ErrorIs(r, r.p.transactions.Transact(r.Context(), r.forward(2, txn.Input{}), nil), protocol.Throttled)
		require.Empty(r, r.findings())
		r.pass(time.Minute)
		require.Equal(r, []health.Kind{health.Undelivered}, r.findings())

		r.endOutage()
		interrupt(r.peer)
		interrupt(r)
		require.Equal(r, 1, r.peer.end())
		require.Zero(r, r.p.transactions.Pending())
		require.Zero(r, r.p.rt.Relays.PendingBytes())
		require.Empty(r, r.findings())
	})
}

func TestTheMessagesForADeletedTargetAreDropped(t *testing.T) {
	withRunning(t, func(r *running) {
		r.beginOutage(txncommit.ErrTargetDeleted)
		require.NoError(r, r.p.transactions.Transact(r.Context(), r.forward(1, txn.Input{}), nil))
		synctest.Wait()
		require.Zero(r, r.p.transactions.Pending())
		require.EqualValues(r, 1, r.p.rt.Counts.OutputsDropped.Load())
	})
}

func TestTheDeletionOfATopicWaitsForItsTransactionsAndRefusesNewOnes(t *testing.T) {
	withRunning(t, func(r *running) {
		hold := func() *txn.Target {
			ctx, cancel := context.WithTimeout(r.Context(), time.Second)
			defer cancel()
			return r.p.transactions.Hold(ctx)
		}
		r.beginOutage(protocol.NoQuorum)
		require.NoError(r, r.p.transactions.Transact(r.Context(), r.forward(1, txn.Input{}), nil))
		require.Equal(r, new(r.peer.target()), hold())
		r.endOutage()
		require.Nil(r, hold())
		require.ErrorIs(r, r.p.transactions.Transact(r.Context(), r.forward(2, txn.Input{}), nil), protocol.Throttled)
		r.p.transactions.Release()
		require.NoError(r, r.p.transactions.Transact(r.Context(), r.forward(2, txn.Input{}), nil))
	})
}

func TestATargetStoresEachPartOfAMixedDeliveryOnce(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		p := producerNumber(1)
		delayed := batchOf(r.T, protocol.Prelude{Flags: protocol.FlagProducer | protocol.FlagDeliverAt, DeliverAt: uint64(r.now() + int64(time.Minute))})
		d := txn.Delivery{Source: txn.Source{Topic: 9}, Parcels: []txn.Parcel{
			{Serial: 1, Frames: batchOf(r.T, protocol.Prelude{Flags: protocol.FlagProducer}).Run.Bytes},
			{Serial: 2, Frames: (&txn.Begin{Producer: p}).Frame()},
			{Serial: 3, Frames: delayed.Run.Bytes},
		}}
		for range 2 {
			require.NoError(r, r.p.transactions.Receive(r.Context(), &d))
			r.requireDurable()
			interrupt(r)
		}
		require.Equal(r, 1, r.end())
		require.True(r, r.p.tracker.IsOpen(p))
		r.pass(2 * time.Minute)
		require.Equal(r, 2, r.end())
	})
}

func TestAnOutputIsCheckedBeforeItsTransactionIsDecided(t *testing.T) {
	withRunning(t, func(r *running) {
		distant := batchOf(r.T, protocol.Prelude{Flags: protocol.FlagProducer | protocol.FlagDeliverAt, DeliverAt: uint64(r.now() + int64(2*protocol.MaxDelay))})
		_, err := r.p.CheckOutput(distant.Run.Bytes)
		require.ErrorIs(r, err, protocol.TooLarge)
		require.ErrorContains(r, err, r.topic.Name())

		run, err := r.p.CheckOutput(batchOf(r.T, protocol.Prelude{Flags: protocol.FlagProducer}).Run.Bytes)
		require.NoError(r, err)
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		require.NoError(r, r.p.Admits(run, backlog.OutputSource{}))
		r.publish("fills the backlog")
		require.Error(r, r.p.Admits(run, backlog.OutputSource{}))
	}, protocol.Setting{ID: protocol.SettingMaxBacklog, Value: 1})
}
