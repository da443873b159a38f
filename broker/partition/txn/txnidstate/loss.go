package txnidstate

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol/txn"
)

// This file is what a coordinator does when its log has lost records. They may have added partitions to a transaction, ended
// it, or given out epochs, so a commit could make part of a transaction readable. The fence needs no record, because every
// replay finds the same loss.

// Interrupt is called when a replay finds that records are missing. The lost records may have changed any transaction,
// so it fences the producers of all IDs, and marks the open transactions as in doubt. A later record that leaves an ID
// without an open transaction has its whole state, and lifts the fence.
func (t *Table) Interrupt() {
	for _, h := range t.byID {
		h.interrupt()
		h.inDoubt = h.State == txn.Open
	}
}

// interrupt fences every epoch of the ID's producers, until a new one initializes it.
func (e *Entry) interrupt() { e.Cause, e.Instance = Interrupted, 0 }

// AbandonInDoubt is called after a replay. It forgets the transactions that were open when records were lost and have
// had no record since, and returns their IDs. They may be committed in some partitions, so they must not be aborted by
// a timeout. An operator ends them in the other partitions.
func (t *Table) AbandonInDoubt() (ids []string) {
	for _, h := range slices.Clone(t.open) {
		if h.inDoubt {
			e := h.Entry
			e.State = txn.Empty
			t.put(&e)
			ids = append(ids, e.ID)
		}
	}
	return ids
}

// HasOpen reports whether the producer p has an open transaction that includes the partition in. A partition asks this
// to find transactions that no coordinator will end. If the partition has lost the transactional ID, id is empty, and
// all open transactions are searched.
func (t *Table) HasOpen(id string, p txn.Producer, in txn.Target) bool {
	matches := func(h *holder) bool { return h != nil && h.Producer == txn.Producer(p) && h.has[in] }
	if id == "" {
		return slices.ContainsFunc(t.open, matches)
	}
	return matches(t.byID[id])
}
