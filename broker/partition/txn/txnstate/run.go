package txnstate

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// CheckRun refuses a verified run that cannot be part of a producer's transaction. Its messages must take their offsets
// now, and must leave no trace but those offsets if they are aborted. Priorities and expiries are allowed.
//
// Errors: protocol.Unsupported, BadRequest.
func CheckRun(run *protocol.Run) error {
	first, _ := txn.CutFrame(run.Bytes)
	switch {
	case run.Flags&protocol.FlagDeliverAt != 0:
		return unsupported("a delay", "publish it outside the transaction, or with TRANSACT")
	case run.Flags&protocol.FlagTicket != 0:
		return unsupported("an addressee", "redrive it outside the transaction")
	case first.HasIDs():
		return unsupported("a message ID", "leave it out: the producer's sequence already prevents duplicates")
	}
	producer, _ := ProducerOf(first)
	for rest := run.Bytes; len(rest) > 0; {
		var f protocol.Frame
		f, rest = txn.CutFrame(rest)
		if p, ok := ProducerOf(f); !ok || p != producer {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "every frame of a transactional run needs the same producer id and epoch"}
		}
	}
	return nil
}

func unsupported(what, hint string) error {
	return &protocol.Error{Code: protocol.Unsupported, Detail: "a message of a producer's transaction cannot have " + what, Hint: hint}
}
