package server

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// mayContinueTransaction requires the right to write on the ID of a run's transaction. The run does not name that ID,
// and the right may have been revoked since the coordinator checked it.
func (d *handle) mayContinueTransaction(run *protocol.Run) error {
	transaction, open := d.part.Tracker().TransactionOf(run)
	if !open || transaction.Owner == "" { // the partition refuses the run, or has lost the record with the ID
		return nil
	}
	g := d.conn.gate
	for !g.View().Allows(access.ResourceTransaction, transaction.Owner, protocol.RightWrite) {
		if !d.conn.refreshRights() {
			denied := protocol.AsError(g.Denied("PRODUCE", protocol.RightWrite, access.ResourceTransaction, transaction.Owner))
			denied.Setting = txn.DeniedID
			return denied
		}
	}
	return nil
}
