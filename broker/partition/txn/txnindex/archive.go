package txnindex

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

// This file finds the transactions in the archive after the loss of all checkpoints.

// archiveSearch is a search of the archive that has yet to succeed. The log's own records have the outcomes of its
// messages, so only readers of the archive depend on it.
type archiveSearch struct {
	first uint64 // the index at which the replay without a checkpoint began
	end   uint64 // the archive may have unknown aborted messages before this offset
}

// errMarker ends a search at the first marker.
var errMarker = errors.New("the log has a marker")

// planArchiveSearch notes that the archive must be searched for aborted transactions, after a replay that had no
// checkpoint and so saw only the log from the index first on. A partition that never had any state has no checkpoint
// either, so the search is planned only if it can have had transactions.
func (w Writer) planArchiveSearch(log *storage.Log, first uint64) {
	if w.inUse.Load() || w.log.Topic.MayHaveTransactions() {
		// The archive also has the originals of rewritten segments.
		w.unsearched.Store(&archiveSearch{first: first, end: max(log.Start(), log.Gaps())})
	}
}

// searchArchive reads the outcomes of the archive's transactions, if planArchiveSearch has asked for that, and reports
// whether it has done so. A failure does not keep the partition from opening. The search stays planned for the next
// start, and CheckSearched refuses readers of the archive until then.
func (w Writer) searchArchive(log *storage.Log) (succeeded bool) {
	search := w.unsearched.Load()
	if search == nil {
		return false
	}
	if err := w.recallArchived(log, search.first); err != nil {
		w.log.Node.Log.Error("cannot read the transactions in the archive, so its messages are not served; restore or remove the file, and restart the broker",
			"topic", w.log.Topic.Name(), "partition", w.log.Number, "error", err)
		return false
	}
	w.unsearched.Store(nil)
	return true
}

// recallArchived reads the archive, and gives the tracker the transactions that a replay from the index first has
// missed. Most archives have none, so a quick scan first looks for any transaction marker, and only then is every
// producer's frame read.
func (w Writer) recallArchived(log *storage.Log, first uint64) error {
	if _, segments := log.Archived(); segments == 0 {
		return nil
	}
	// This pass is cheap, because it skips the blocks that have only messages.
	err := log.History().Replay(false, func(f protocol.Frame) error {
		if txn.IsMarker(f) {
			return errMarker
		}
		return nil
	}, func() {})
	if err != errMarker {
		return err
	}
	var past txnstate.Past
	if err := log.History().Replay(true, past.Replay, past.Gap); err != nil {
		return err
	}
	w.lock().Adopt(&past, first)
	w.unlock()
	return nil
}

// CheckSearched refuses to read committed messages from the archive at an offset whose outcome is unknown.
func (tr *Tracker) CheckSearched(offset uint64) error {
	search := tr.unsearched.Load()
	if search == nil || offset >= search.end {
		return nil
	}
	return tr.log.At(&protocol.Error{Code: protocol.StorageFailed,
		Detail: fmt.Sprintf("a segment of the archive cannot be read, so it is unknown which messages before offset %d were aborted", search.end),
		Hint:   "restore or remove the file that the broker's log names, and restart the broker"})
}

// ArchiveSection is the checkpoint section with a search that has failed. Without it, the next start would take the
// checkpoint's aborted ranges for complete.
//
//	first u64 | end u64
func (tr *Tracker) ArchiveSection(groups *commits.Groups) checkpoint.Section {
	return checkpoint.Section{
		Tag: 25,
		Save: func(dst []byte) []byte {
			search := tr.unsearched.Load()
			if search == nil {
				return dst
			}
			return txn.AppendU64(dst, search.first, search.end)
		},
		Restore: func(b []byte) error {
			if !groups.Restoring() {
				return nil
			}
			r := protocol.FieldsOf(b)
			tr.unsearched.Store(&archiveSearch{first: r.U64(), end: r.U64()})
			return r.Done("search of the archive")
		},
	}
}
