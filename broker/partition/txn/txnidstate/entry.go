package txnidstate

import (
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Cause says why an epoch has ended. The numbers are stored.
type Cause uint8

// The causes.
const (
	Initialized Cause = iota // the producer asked for a new epoch
	Committed                // by the producer, with RaiseEpoch
	Aborted                  // likewise
	TimedOut
	Forced      // by an operator
	Interrupted // the coordinator has lost records, so the current epoch is fenced too
	Replaced    // a topic of the transaction was deleted, and then restored or created again
)

// Entry is the state of a transactional ID, without the partitions of its open transaction. It is the input of the
// coordinator's TXN records.
//
//wire:message unlisted,nested,label=state of a transactional ID
type Entry struct {
	txn.Status
	Instance uint64 // of the TXN_INIT of the current process

	// Previous is what the current process held before Producer. It may not know its successor yet. It is zero after a
	// new process has taken the ID, because the earlier one must not learn the new epoch.
	Previous txn.Producer
	Cause    Cause // why Previous has ended
}

// Deadline is when the latest transaction times out, in ns since 1970.
func (e *Entry) Deadline() int64 { return e.Began + int64(e.Timeout) }

// wasHeldBy reports whether p is the epoch that the ID's current process had before the present one. After the
// coordinator has lost records, no epoch counts as that.
func (e *Entry) wasHeldBy(p txn.Producer) bool {
	return p.ID != 0 && p == e.Previous && e.Cause != Interrupted
}

// mayHaveMissed reports whether a request with the epoch p can be a repeat from the current process, which has not
// learned of its new epoch because a reply was lost. Once it has opened a transaction, it must know the new epoch.
func (e *Entry) mayHaveMissed(p txn.Producer) bool {
	return e.wasHeldBy(p) && e.State != txn.Open
}

// checkHolder refuses a request of any producer but the one that now holds the transactional ID. If the broker itself
// has raised the epoch to abort a transaction, the previous holder is told why, and can go on. Any other is fenced.
func (e *Entry) checkHolder(p txn.Producer) error {
	switch {
	case e.Cause == Interrupted:
		return &protocol.Error{Code: protocol.Fenced, Hint: "restart the producer",
			Detail: fmt.Sprintf("the coordinator of the transactional ID %q has lost records", e.ID)}
	case p == e.Producer:
		return nil
	case e.wasHeldBy(p) && e.Cause == TimedOut:
		return &protocol.Error{Code: protocol.TransactionAborted, Hint: "abort it and begin another, or raise the timeout",
			Detail: fmt.Sprintf("the transaction of %q was aborted after its timeout of %s", e.ID, e.Timeout)}
	case e.wasHeldBy(p) && e.Cause == Forced:
		return &protocol.Error{Code: protocol.TransactionAborted, Hint: "abort it and begin another",
			Detail: fmt.Sprintf("an operator has aborted the transaction of %q", e.ID)}
	case e.wasHeldBy(p) && e.Cause == Replaced:
		return &protocol.Error{Code: protocol.TransactionAborted, Hint: "abort it and begin another",
			Detail: fmt.Sprintf("the transaction of %q was aborted, because one of its topics was deleted and then restored or created again", e.ID)}
	}
	fenced := &protocol.Error{Code: protocol.Fenced, Epoch: uint32(e.Producer.Epoch), Hint: "give each running producer a transactional ID of its own",
		Detail: fmt.Sprintf("a newer producer or epoch has taken over the transactional ID %q", e.ID)}
	if p.ID != e.Producer.ID && p.ID != e.Previous.ID { // not only an old epoch, but another producer ID
		fenced.Setting = txn.WrongProducer
	}
	return fenced
}

// wrongState is the refusal of a request that does not fit the ID's latest transaction.
func (e *Entry) wrongState(format string, args ...any) error {
	return &protocol.Error{Code: protocol.TransactionState, Detail: fmt.Sprintf("transactional ID %q: ", e.ID) + fmt.Sprintf(format, args...)}
}

// Unknown is the refusal of a request for an ID that no coordinator has.
func Unknown(id string) error {
	return &protocol.Error{Code: protocol.UnknownTransaction, Detail: fmt.Sprintf("transactional ID %q was never initialized, or has expired", id)}
}

func outcome(commit bool) txn.State {
	if commit {
		return txn.Committed
	}
	return txn.Aborted
}
