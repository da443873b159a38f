package partition

import (
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var errTransactionsHoldSpace = &protocol.Error{Code: protocol.Quota, Setting: "retention_bytes",
	Detail: "the disk is full, and open transactions keep retention and retention_bytes from freeing space",
	Hint:   "abort the transaction; commit more often, or add disk space"}

// refuseTransactionsForSpace gives a final error to the transactional runs that found no space, if the space may come only
// with the end of their transactions. Those can hold it in any partition of the node.
func (b *publication) refuseTransactionsForSpace(entries []storage.Entry, receipts []Receipt) {
	p := b.part
	if !p.rt.retention.HeldByTransactions(p.rt.Clock.Steady()) {
		return
	}
	for i := range receipts {
		err := receipts[i].Err
		noSpace := appender.LacksSpace(err) || vfs.NoSpace(err)
		if noSpace && entries[i].Run.Transactional {
			receipts[i].Err = p.served.At(errTransactionsHoldSpace)
		}
	}
}
