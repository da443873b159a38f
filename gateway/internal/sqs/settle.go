package sqs

import (
	"errors"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

type settleEntry struct {
	entryID
	ReceiptHandle     string
	VisibilityTimeout *int
}

type settleInput struct {
	queueInput
	settleEntry
}

type deleteBatchInput struct {
	queueInput
	Entries []settleEntry `form:"DeleteMessageBatchRequestEntry"`
}

type deleteBatchResult struct {
	Successful []entryID     `xml:"DeleteMessageBatchResultEntry"`
	Failed     []failedEntry `xml:"BatchResultErrorEntry"`
}

type changeBatchInput struct {
	queueInput
	Entries []settleEntry `form:"ChangeMessageVisibilityBatchRequestEntry"`
}

type changeBatchResult struct {
	Successful []entryID     `xml:"ChangeMessageVisibilityBatchResultEntry"`
	Failed     []failedEntry `xml:"BatchResultErrorEntry"`
}

// settlement is what an entry asks for: a deletion, or else a visibility timeout.
type settlement struct {
	delete  bool
	seconds int
}

func deletion(*settleEntry) (settlement, error) { return settlement{delete: true}, nil }

func visibilityChange(e *settleEntry) (settlement, error) {
	if e.VisibilityTimeout == nil {
		return settlement{}, missing("VisibilityTimeout")
	}
	seconds, err := bounded("VisibilityTimeout", e.VisibilityTimeout, 0, maxVisibilitySeconds, 0)
	return settlement{seconds: seconds}, err
}

func deleteMessage(x *exchange, in *settleInput) (none, error) { return x.settleOne(in, deletion) }

func changeMessageVisibility(x *exchange, in *settleInput) (none, error) {
	return x.settleOne(in, visibilityChange)
}

func deleteMessageBatch(x *exchange, in *deleteBatchInput) (deleteBatchResult, error) {
	return x.settleBatch(in.queueInput, in.Entries, deletion)
}

func changeMessageVisibilityBatch(x *exchange, in *changeBatchInput) (changeBatchResult, error) {
	out, err := x.settleBatch(in.queueInput, in.Entries, visibilityChange)
	return changeBatchResult(out), err
}

// settleOne serves DeleteMessage and ChangeMessageVisibility as a batch of one entry. parse is deletion or
// visibilityChange, and says what to do with the message.
func (x *exchange) settleOne(in *settleInput, parse func(*settleEntry) (settlement, error)) (none, error) {
	name, err := x.queueName(in.queueInput)
	if err != nil {
		return none{}, err
	}
	return none{}, x.settle(queueNamed(name), []settleEntry{in.settleEntry}, parse)[0]
}

// settleBatch serves DeleteMessageBatch and ChangeMessageVisibilityBatch. parse is deletion or visibilityChange, and
// says what to do with each message. Each entry succeeds or fails on its own, but a failure that all share also fails
// the request, so that the SDK retries it.
func (x *exchange) settleBatch(in queueInput, entries []settleEntry, parse func(*settleEntry) (settlement, error)) (out deleteBatchResult, err error) {
	name, err := x.queueName(in)
	if err == nil {
		err = checkBatch(entries)
	}
	if err != nil {
		return out, err
	}
	out, errs := deleteBatchResult{[]entryID{}, []failedEntry{}}, x.settle(queueNamed(name), entries, parse)
	for i, err := range errs {
		if err != nil {
			out.Failed = append(out.Failed, x.failEntry(entries[i].entryID, err))
		} else {
			out.Successful = append(out.Successful, entries[i].entryID)
		}
	}
	return out, sharedError(errs)
}

// settle deletes messages or changes their visibility, and returns the error of each entry. parse says what an entry
// asks for. Entries that ask for the same go to the broker together.
func (x *exchange) settle(q lease.Queue, entries []settleEntry, parse func(*settleEntry) (settlement, error)) []error {
	type group struct {
		settlement
		indexes  []int
		receipts []lease.Receipt
	}
	var groups []*group
	errs, bySettlement := make([]error, len(entries)), map[settlement]*group{}
	for i := range entries {
		how, err := parse(&entries[i])
		receipt, ok := lease.DecodeReceipt(q, entries[i].ReceiptHandle)
		switch {
		case err != nil:
			errs[i] = err
		case entries[i].ReceiptHandle == "":
			errs[i] = missing("ReceiptHandle")
		// The receipt is not from this queue. If the queue does not exist, that is the better explanation.
		case !ok:
			if _, err := x.cachedQueue(queueInput{q.Topic}); isMissing(err) {
				errs[i] = err
				continue
			}
			errs[i] = invalidReceipt.errorf("The input receipt handle %.100q is not a valid receipt handle of this queue.", entries[i].ReceiptHandle)
		default:
			g := bySettlement[how]
			if g == nil {
				g = &group{settlement: how}
				bySettlement[how], groups = g, append(groups, g)
			}
			g.indexes, g.receipts = append(g.indexes, i), append(g.receipts, receipt)
		}
	}
	// Send the groups in parallel. answerStale decides what to report for a receipt whose lease has ended.
	ctx := x.context()
	native.InParallel(len(groups), 1, func(n int) {
		g := groups[n]
		for i, err := range lease.SettleLate(ctx, x.session, q, g.receipts, g.item(), x.holder()) {
			if errors.Is(err, protocol.LeaseLost) || errors.Is(err, protocol.UnknownPartition) {
				err = x.answerStale(q, g.receipts[i], g.settlement, err)
			}
			errs[g.indexes[i]] = err
		}
	})
	return errs
}

// item returns the broker's equivalent: an ack for a deletion, a nack for a visibility timeout of 0, and otherwise an
// extension of the lease.
func (s settlement) item() protocol.SettleItem {
	switch {
	case s.delete:
		return protocol.SettleItem{Verb: protocol.SettleAck}
	case s.seconds == 0:
		return protocol.SettleItem{Verb: protocol.SettleNack, Millis: protocol.BackoffMillis, Reason: "visibility timeout set to 0"}
	}
	return protocol.SettleItem{Verb: protocol.SettleExtend, Millis: uint32(s.seconds) * 1000}
}
