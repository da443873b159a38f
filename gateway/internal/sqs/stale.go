package sqs

import (
	"errors"
	"time"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// A delete waits this long for the dead letter that is being written for its message.
const letterPolls, letterPollInterval = 40, 50 * time.Millisecond

const maxTracedBacklog = 1000 // messages

// answerStale decides the answer to a delete or a visibility change that the broker has refused because the receipt's
// lease is over. As in SQS, that succeeds except in two cases: changing a message that was deleted with the same
// receipt, and deleting a FIFO message that has been received again.
//
// SQS moves a message to the dead-letter queue at the next receive, but the broker does so as soon as its last lease
// ends. A late delete therefore removes the dead letter, as if the message were still in its queue.
func (x *exchange) answerStale(q lease.Queue, r lease.Receipt, how settlement, refusal error) (err error) {
	state := protocol.StateAny
	// These two refusals mean that the receipt is from an earlier topic, so its offset says nothing about this one.
	if !errors.Is(refusal, lease.ErrOtherLog) && !errors.Is(refusal, protocol.UnknownPartition) {
		state, err = x.stateOf(q, r)
	}
	// A dead message counts as settled only once its dead letter is stored. Wait for that, so that the letter can be
	// removed.
	for n := 0; err == nil && how.delete && state == protocol.StateDead && n < letterPolls; n++ {
		time.Sleep(letterPollInterval)
		state, err = x.stateOf(q, r)
	}
	switch {
	case err != nil:
		return err
	// The message is still in the queue. In a FIFO queue, deleting it with an old receipt is an error.
	case state != protocol.StateSettled && how.delete && isFIFO(q.Topic):
		return invalidParameter.errorf("Value for parameter ReceiptHandle is invalid. Reason: The receipt handle has expired.")
	case state != protocol.StateSettled:
		return nil
	// The message is settled, perhaps as a dead letter, which the delete then removes.
	case how.delete:
		return x.withdrawLetter(q.Topic, r)
	}
	return x.checkUnspent(q, r)
}

// checkUnspent decides a visibility change for a message that is already settled. SQS refuses it only if this same
// receipt handle was used to delete the message, so checkUnspent returns an error in that case. Only a trace of the
// message can tell, and a trace reads all of the log after the message. The check is therefore skipped if
// maxTracedBacklog or more messages follow.
func (x *exchange) checkUnspent(q lease.Queue, r lease.Receipt) error {
	later, err := x.stateOf(q, lease.Receipt{Partition: r.Partition, Offset: r.Offset + maxTracedBacklog})
	if err != nil || later != protocol.StateAny {
		return err
	}
	var life protocol.TraceReply
	err = x.ask(protocol.OpTrace, 0, q.Topic, &protocol.Trace{Partition: r.Partition, Offset: r.Offset, To: protocol.End}, &life)
	for _, e := range life.Events {
		// An ack with a reason came from another receipt, and does not count.
		if e.Subscription == subscription && e.Kind == protocol.TraceAcked && e.Lease == r.Lease && e.Reason == "" {
			return invalidParameter.errorf("Value for parameter ReceiptHandle is invalid. Reason: Message does not exist or is not available for visibility timeout change.")
		}
	}
	return ifTemporary(err)
}

// ifTemporary returns err if the client's retry may succeed, and otherwise nil. A missing right or a damaged log must
// not stop a worker whose message has left the queue.
func ifTemporary(err error) error {
	if err != nil && errorOf(err).errorKind == serviceUnavailable && !errors.Is(err, protocol.OffsetOutOfRange) {
		return err
	}
	return nil
}

// stateOf returns the current state of the message that a receipt names, such as leased, dead or settled. It returns
// StateAny if there is no such message.
func (x *exchange) stateOf(q lease.Queue, r lease.Receipt) (protocol.MessageState, error) {
	var report jobwire.Report
	err := x.ask(protocol.OpMessageInspect, 0, q.Topic, &jobwire.Selection{Partition: r.Partition, Name: q.Name, Offsets: []uint64{r.Offset}}, &report)
	if err == nil && len(report.Items) == 1 {
		return report.Items[0].State, nil
	}
	return protocol.StateAny, err
}

// withdrawLetter removes the dead letter of a message that a worker has deleted after its last lease ended. It does
// nothing if there is no such letter, or if the user may not receive it.
func (x *exchange) withdrawLetter(topic string, r lease.Receipt) error {
	source, err := x.showSubscription(topic, subscription)
	target, _ := deadLetterTarget(topic, &source.Spec)
	if err != nil || source.Counts.Dead == 0 || target == protocol.NoDeadLetter {
		return ifTemporary(err)
	}
	cl, err := x.dialClient()
	if err != nil {
		return ifTemporary(err)
	}
	defer x.closeClient(cl)
	fate, err := jobs.FindLetter(x.context(), cl, target, protocol.Address{Topic: topic, Partition: r.Partition, Offset: r.Offset}, subscription)
	if err != nil || fate.State == "" {
		return ifTemporary(err)
	}
	// The dead-letter topic need not be an SQS queue, so the letter is acked in each of the two queues that exists.
	for _, name := range []string{subscription, deadLetterSubscription} {
		err := lease.AckAt(x.context(), x.session, lease.Queue{Topic: fate.Letter.Topic, Name: name}, fate.Letter.Partition, fate.Letter.Offset)
		switch {
		case errors.Is(err, protocol.LeaseLost):
			// The letter can no longer be acked, so there is nothing left to do.
			return nil
		case !isMissing(err) && !errors.Is(err, protocol.Denied):
			return err
		}
	}
	return nil
}
