package txnstate

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Past finds the transactions in a log and its archive, after the loss of their checkpoints. An archive can lack segments,
// and with them the end of a transaction, which is then in doubt. The zero value is empty.
type Past struct{ tracker Tracker }

// Replay enters the next frame of the scan. If a producer begins a new transaction while its previous one is still
// open, that one's end was lost, so it is put in doubt.
//
// Errors: a marker that cannot be read.
func (p *Past) Replay(f protocol.Frame) error {
	tr := &p.tracker
	if f.Opcode() == protocol.ControlTxnBegin {
		var begin txn.Begin
		if err := begin.Decode(f.Body()); err != nil {
			return err
		}
		if t := tr.find(begin.Producer); t != nil && t.Begin != begin { // not a repeat, so damage has taken the earlier one's end
			tr.doubt(t, f.Index())
		}
	}
	err := tr.Replay(f)
	tr.Seen(f.Index())
	return err
}

// Gap is called where records are missing from the scan. It puts the open transactions in doubt, since their ends may
// be among those records.
func (p *Past) Gap() { p.tracker.Interrupt(0) }

// Adopt adds what a tracker has missed because its replay began at the index first: aborted ranges, and transactions that
// began earlier and have no end. It consumes past.
func (tr *Tracker) Adopt(past *Past, first uint64) {
	tr.Abort(past.tracker.aborted)
	for _, t := range past.tracker.sorted() {
		if t.Index < first && len(t.ranges) > 0 {
			tr.end(t.Producer, 0) // it may know a part, after a repeated TXN_BEGIN record
			tr.begin(t)
		}
	}
}
