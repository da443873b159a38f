package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/letters"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

const (
	lettersGeneration = 1
	sqsGeneration     = 2
)

// addDeadLetterPair makes the partition a dead-letter topic that is also an SQS queue, with three letters.
func (r *running) addDeadLetterPair(sqs protocol.SubscriptionSpec) {
	sqs.Name = jobwire.SQSSubscription
	r.addQueue(lettersGeneration, protocol.SubscriptionSpec{Name: settingrules.DeadLetterQueue})
	r.addQueue(sqsGeneration, sqs)
	r.publish("a", "a", "b")
}

func (r *running) requireInBothQueues(offsets ...int) {
	r.Helper()
	require.Equal(r, offsets, r.unsettled(settingrules.DeadLetterQueue))
	require.Equal(r, offsets, r.unsettled(jobwire.SQSSubscription))
}

func TestALetterThatOneQueueOfThePairRemovesLeavesBoth(t *testing.T) {
	for generation, name := range map[uint32]string{lettersGeneration: settingrules.DeadLetterQueue, sqsGeneration: jobwire.SQSSubscription} {
		t.Run(name, func(t *testing.T) {
			withInterruptions(t, func(r *running, interrupt func(*running)) {
				r.addDeadLetterPair(protocol.SubscriptionSpec{})
				interrupt(r)
				r.requireInBothQueues(0, 1, 2)
				w := r.join(generation, ConsumerOptions{})
				require.True(r, HoldsLetters(w.Consumer))
				w.finish(protocol.SettleAck, "")
				r.requireInBothQueues(1, 2)
				w.finish(protocol.SettleNack, "failed")
				r.requireInBothQueues(1, 2)
				r.act(protocol.OpMessagePurge, name, 1)
				interrupt(r)
				r.requireInBothQueues(2)
			})
		})
	}
}

func TestAReplacedLetterLeavesBothQueues(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.addDeadLetterPair(protocol.SubscriptionSpec{})
		require.NoError(r, letterHost{r.p}.Replace(r.Context(), []letters.Replacement{{Earlier: 0, By: 1}}))
		r.requireInBothQueues(1, 2)
		r.act(protocol.OpMessagePurge, settingrules.DeadLetterQueue, 2) // it commits the replacement too
		interrupt(r)
		r.requireInBothQueues(1)
	})
}

func TestDroppingALeasedLetterFreesItsKeyForSQSConsumers(t *testing.T) {
	withRunning(t, func(r *running) {
		r.addDeadLetterPair(protocol.SubscriptionSpec{Settings: protocol.SubscriptionSettings{{ID: protocol.SettingOrdered, Value: 1}}})
		w := r.join(sqsGeneration, ConsumerOptions{})
		w.take()
		w.take()
		w.idle()
		r.act(protocol.OpMessagePurge, settingrules.DeadLetterQueue, 0)
		require.Positive(r, w.woken.Load())
		require.EqualValues(r, 1, w.take().Base)
	})
}

func TestALetterThatFailsInSQSStaysUnlessItMovesToAnotherTopic(t *testing.T) {
	for deadLetter, left := range map[string][]int{protocol.NoDeadLetter: {0, 1, 2}, "next": {1, 2}} {
		withInterruptions(t, func(r *running, interrupt func(*running)) {
			r.addDeadLetterPair(protocol.SubscriptionSpec{DeadLetter: deadLetter})
			r.join(sqsGeneration, ConsumerOptions{}).finish(protocol.SettleDead, "failed")
			interrupt(r)
			require.Equal(r, []int{1, 2}, r.unsettled(jobwire.SQSSubscription))
			require.Equal(r, left, r.unsettled(settingrules.DeadLetterQueue))
		})
	}
}

// Release 0.3.0 stored the removal of a letter in only one queue.
func TestDeadLetterPairCatchesUpAfterARecovery(t *testing.T) {
	for _, interrupt := range []func(*running){(*running).crash, (*running).restart} {
		withRunning(t, func(r *running) {
			r.addDeadLetterPair(protocol.SubscriptionSpec{})
			st := r.p.lockState()
			st.letterPair = deadLetterPair{}
			st.Unlock()
			r.join(sqsGeneration, ConsumerOptions{}).finish(protocol.SettleAck, "")
			r.act(protocol.OpMessagePurge, settingrules.DeadLetterQueue, 2)
			require.Equal(r, []int{0, 1}, r.unsettled(settingrules.DeadLetterQueue))
			require.Equal(r, []int{1, 2}, r.unsettled(jobwire.SQSSubscription))

			interrupt(r)
			r.requireInBothQueues(1)
		})
	}
}

func TestALetterThatATransactionRedrivesLeavesBothQueues(t *testing.T) {
	withRunning(t, func(r *running) {
		r.addDeadLetterPair(protocol.SubscriptionSpec{})
		r.requireInBothQueues(0, 1, 2)
		g := r.join(lettersGeneration, ConsumerOptions{}).take()
		require.NoError(r, r.p.transactions.Transact(r.Context(), r.forward(1, acking(settingrules.DeadLetterQueue, g)), nil))
		r.requireInBothQueues(1, 2)
	})
}
