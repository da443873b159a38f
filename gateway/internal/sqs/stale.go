package sqs

import (
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/api/deadletter"
	"github.com/millrace-mq/millrace/internal/api/lease"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
)

// A delete waits this long for the dead letter that is being written for its message.
const letterPolls, letterPollInterval = 40, 50 * time.Millisecond

// answerStale answers for a receipt with which the broker could change nothing. As in SQS, only two cases are errors:
// changing a message that was deleted with the same receipt, and deleting a FIFO message that has been received again.
//
// SQS moves a message to the dead-letter queue at the next receive, and the broker as soon as its last lease ends. So a
// dead message is treated as if it were still in its queue.
func (x *exchange) answerStale(q lease.Queue, r lease.Receipt, how settlement, refusal error) (err error) {
	state := protocol.StateAny
	if !errors.Is(refusal, lease.ErrOtherLog) && !errors.Is(refusal, protocol.UnknownPartition) {
		state, err = x.stateOf(q, r)
	}
	for n := 0; err == nil && how.delete && state == protocol.StateDead && n < letterPolls; n++ {
		time.Sleep(letterPollInterval)
		state, err = x.stateOf(q, r)
	}
	switch {
	case err != nil:
		return err
	case state != protocol.StateSettled && how.delete && isFIFO(q.Topic):
		return invalidParameter.errorf("Value for parameter ReceiptHandle is invalid. Reason: The receipt handle has expired.")
	case state != protocol.StateSettled:
		return nil
	}
	var life protocol.TraceReply
	err = x.ask(protocol.OpTrace, 0, q.Topic, &protocol.Trace{Partition: r.Partition, Offset: r.Offset, To: protocol.End}, &life)
	if err != nil && !errors.Is(err, protocol.OffsetOutOfRange) {
		return err
	}
	events := slices.DeleteFunc(life.Events, func(e protocol.TraceEvent) bool { return e.Subscription != subscription })
	died := slices.ContainsFunc(events, func(e protocol.TraceEvent) bool { return e.Kind == protocol.TraceDead })
	spent := slices.ContainsFunc(events, func(e protocol.TraceEvent) bool {
		return e.Kind == protocol.TraceAcked && e.Lease == r.Lease && e.Reason == "" // the ack of another receipt has a reason
	})
	switch {
	case died && how.delete:
		return x.withdrawLetter(q.Topic, r.Partition, events)
	case spent && !how.delete:
		return invalidParameter.errorf("Value for parameter ReceiptHandle is invalid. Reason: Message does not exist or is not available for visibility timeout change.")
	}
	return nil
}

// stateOf returns the state of a message, or StateAny if a node of 0.2.0 keeps the cluster from telling.
func (x *exchange) stateOf(q lease.Queue, r lease.Receipt) (protocol.MessageState, error) {
	var report jobwire.Report
	err := x.ask(protocol.OpMessageInspect, 0, q.Topic, &jobwire.Selection{Partition: r.Partition, Name: q.Name, Offsets: []uint64{r.Offset}}, &report)
	if err == nil && len(report.Items) == 1 {
		return report.Items[0].State, nil
	}
	if errors.Is(err, protocol.Unsupported) {
		err = nil
	}
	return protocol.StateAny, err
}

// withdrawLetter removes the dead letter of a job that has finished after all, if the user may receive that letter.
func (x *exchange) withdrawLetter(topic string, partition uint32, life []protocol.TraceEvent) error {
	cl, err := x.dialClient()
	if err != nil {
		return err
	}
	defer x.closeClient(cl)
	fate, found := deadletter.Fates(x.context(), cl, topic, partition, life, func(string) bool { return true })[subscription]
	if !found {
		return nil
	}
	for _, name := range []string{subscription, deadLetterSubscription} { // the topic need not be an SQS queue
		err := lease.AckAt(x.context(), x.session, lease.Queue{Topic: fate.Letter.Topic, Name: name}, fate.Letter.Partition, fate.Letter.Offset)
		switch {
		case errors.Is(err, protocol.LeaseLost):
			return nil
		case !isMissing(err) && !errors.Is(err, protocol.Denied):
			return err
		}
	}
	return nil
}
